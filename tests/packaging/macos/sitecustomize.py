"""Makes Python look as it does on macOS, if this directory is in PYTHONPATH: everything that only Linux has is removed.

Compiled libraries still use Linux's system calls. They have their own builds for macOS.
"""

import importlib
import re
import resource
import selectors
import sys
import sysconfig
from typing import Any

LINUX_ONLY = {
    "os": r"eventfd.*|EFD_.*|pidfd_open|P_PIDFD|memfd_create|MFD_.*|fdatasync|posix_fa.*|POSIX_FADV_.*|pipe2|splice"
    r"|SPLICE_.*|copy_file_range|getrandom|GRND_.*|[gs]etres[ug]id|.*xattr|XATTR_.*|waitid|timerfd.*|unshare|setns|RWF_.*"
    r"|sched_([gs]et(affinity|param|scheduler)|rr_get_interval)|O_(DIRECT|TMPFILE|PATH|NOATIME|LARGEFILE|RSYNC)",
    "socket": r"TCP_(KEEPIDLE|INFO|CORK|QUICKACK|USER_TIMEOUT|DEFER_ACCEPT|CONGESTION|SYNCNT|LINGER2|WINDOW_CLAMP)"
    r"|SO_(PEERCRED|PASSCRED|MARK|PRIORITY|BINDTODEVICE|DOMAIN|PROTOCOL)|SOCK_(NONBLOCK|CLOEXEC)"
    r"|MSG_(MORE|FASTOPEN|CMSG_CLOEXEC|ERRQUEUE|CONFIRM)|AF_(NETLINK|PACKET)",
    "select": r"epoll|EPOLL.*|POLLRDHUP",
    "time": r"CLOCK_(BOOTTIME|TAI)|pthread_getcpuclockid",
    "signal": r"pidfd_send_signal|sigtimedwait|sigwaitinfo|SIG(RTMIN|RTMAX|PWR|STKFLT|CLD|POLL)",
    "resource": r"prlimit|RUSAGE_THREAD|RLIMIT_(MSGQUEUE|NICE|RTPRIO|RTTIME|SIGPENDING)",
    "fcntl": r"F_([GS]ETPIPE_SZ|OFD_.*|.*SEAL.*|[GS]ETLEASE|NOTIFY)",
    "mmap": r"MAP_(POPULATE|STACK|DENYWRITE|EXECUTABLE)|MADV_(.*HUGEPAGE|DONTFORK|DONTDUMP|REMOVE)",
    "psutil": r"RLIM.*|IOPRIO_.*",
}
OPEN_FILES_MAX = 10_240
"""macOS refuses a higher soft limit, although the hard one is unlimited."""


def refuse(event: str, arguments: tuple[Any, ...]) -> None:
    if event in ("open", "os.listdir", "os.scandir"):
        is_linux_only = re.match(r"/(proc|sys|dev/shm)\b", str(arguments[0]))
        if is_linux_only and not sys._getframe(1).f_globals["__name__"].startswith("psutil"):
            raise FileNotFoundError(2, "No such file or directory", arguments[0])
    elif event == "ctypes.dlsym" and arguments[1] in ("prctl", "syscall"):
        raise AttributeError(f"symbol not found: {arguments[1]}")
    elif event == "resource.setrlimit" and arguments[0] == resource.RLIMIT_NOFILE and arguments[1][0] > OPEN_FILES_MAX:
        raise ValueError("current limit exceeds maximum limit")


importlib.import_module("psutil")  # its Linux build needs some of the names that are removed below
for module_name, pattern in LINUX_ONLY.items():
    module = importlib.import_module(module_name)
    for name in filter(re.compile(pattern).fullmatch, dir(module)):
        delattr(module, name)
        if name in getattr(module, "__all__", ()):
            module.__all__.remove(name)
vars(selectors)["DefaultSelector"] = selectors.PollSelector

# Load these first, because on "darwin" they would look for parts of Python that only the macOS build has.
sysconfig.get_config_vars()
for module_name in ("ctypes", "urllib.request"):
    importlib.import_module(module_name)
vars(sys)["platform"] = "darwin"
sys.addaudithook(refuse)
