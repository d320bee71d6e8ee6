"""Fake alert receivers on loopback, which record what they get and answer as the test specifies."""

from __future__ import annotations

import contextlib
import json
import select
import socket
import socketserver
import ssl
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any


class WebReceiver:
    """An HTTP server that responds with each status code in `answers` in turn, and then with 200."""

    def __init__(self, *answers: int, certificate: tuple[str, str] | None = None) -> None:
        self.headers: dict[str, str] = {}
        """Extra headers of the responses."""
        self.logins: list[str | None] = []
        """The Proxy-Authorization header of each request."""
        self.tunnel_port = 0
        """The loopback port that CONNECT tunnels to, regardless of the host in the request."""
        self.answers = list(answers)
        self.requests: list[tuple[str, str, Any]] = []
        """The method, path and JSON body of each request."""
        receiver = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["Content-Length"] or 0))
                receiver.requests.append((self.command, self.path, json.loads(body) if body else None))
                receiver.logins.append(self.headers["Proxy-Authorization"])
                self.send_response_only(receiver.answers.pop(0) if receiver.answers else 200)
                for name, value in receiver.headers.items():
                    self.send_header(name, value)
                self.send_header("Location", "/elsewhere")
                self.send_header("Content-Length", "0")
                self.end_headers()

            def do_GET(self) -> None:
                self.headers["Content-Length"] = "0"
                self.do_POST()

            def do_CONNECT(self) -> None:
                self.do_GET()
                if receiver.tunnel_port:
                    with socket.create_connection(("127.0.0.1", receiver.tunnel_port)) as target:
                        _relay(self.connection, target)

            def log_message(self, *_: Any) -> None:
                pass

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.port = self._server.server_port
        self.url = f"http://127.0.0.1:{self.port}"
        if certificate is not None:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(*certificate)
            self._server.socket = context.wrap_socket(self._server.socket, server_side=True)
        threading.Thread(target=self._server.serve_forever, kwargs={"poll_interval": 0.02}, daemon=True).start()

    @property
    def bodies(self) -> list[Any]:
        return [body for _, _, body in self.requests]

    def stop(self) -> None:
        self._server.shutdown()
        self._server.server_close()


def _relay(one: socket.socket, other: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while data := (source := select.select([one, other], [], [])[0][0]).recv(65_536):
            (other if source is one else one).sendall(data)


SILENCE, HANG_UP = "silence", "hang up"
"""Special replies that make a MailServer stop responding or close the connection."""


class MailServer:
    """A fake mail server that implements enough SMTP for smtplib.

    `replies` overrides the replies to the named commands. The key END selects the reply to the end of the message, and
    an email address selects the reply to the RCPT command for that address.
    """

    def __init__(self, certificate: tuple[str, str] | None = None, **replies: str) -> None:
        """Given a certificate and its key, the server offers STARTTLS, and then AUTH on the encrypted connection."""
        self.commands: list[str] = []
        self.mails: list[str] = []
        self.recipients: list[str] = []
        """The recipient of each message in `mails`."""
        self.replies = replies
        server = self

        class Handler(socketserver.StreamRequestHandler):
            def handle(self) -> None:
                self._send_line("220 ready")
                while line := self.rfile.readline().decode().strip():
                    server.commands.append(line)
                    verb = line.split(maxsplit=1)[0].upper()
                    if verb == "RCPT":
                        self._recipient = line.partition("<")[2].rstrip(">")
                        verb = self._recipient if self._recipient in replies else verb
                    self._send_line(replies.get(verb) or self._reply(verb))
                    if verb == "STARTTLS":
                        self._encrypt()
                    elif verb == "DATA" and verb not in replies:
                        self._read_mail()
                    elif verb == "QUIT":
                        return

            def _reply(self, verb: str) -> str:
                if verb == "EHLO" and certificate is not None:
                    offer = "AUTH PLAIN" if isinstance(self.connection, ssl.SSLSocket) else "STARTTLS"
                    return f"250-here\r\n250 {offer}"
                own = {"STARTTLS": "220 begin", "DATA": "354 go on", "AUTH": "235 welcome", "QUIT": "221 bye"}
                return own.get(verb, "250 ok")

            def _encrypt(self) -> None:
                assert certificate is not None
                context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
                context.load_cert_chain(*certificate)
                self.connection = context.wrap_socket(self.connection, server_side=True)
                self.rfile = self.connection.makefile("rb")

            def _read_mail(self) -> None:
                lines = []
                while (line := self.rfile.readline().decode().rstrip("\r\n")) != ".":
                    lines.append(line)
                server.mails.append("\n".join(lines))
                server.recipients.append(self._recipient)
                self._send_line(replies.get("END", "250 taken"))

            def _send_line(self, text: str) -> None:
                if text == SILENCE:
                    self.rfile.read()
                elif text == HANG_UP:
                    self.connection.shutdown(socket.SHUT_RDWR)
                else:
                    self.connection.sendall(f"{text}\r\n".encode())

        self._server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler)
        self._server.daemon_threads = True
        self.port: int = self._server.server_address[1]
        threading.Thread(target=self._server.serve_forever, kwargs={"poll_interval": 0.02}, daemon=True).start()

    def stop(self) -> None:
        self._server.shutdown()
        self._server.server_close()
