#!/bin/sh
# Installs Debian packages that are missing: for each argument COMMAND:PACKAGE or FILE:PACKAGE. Without root or apt-get,
# it lists them instead. It does not start their services.
missing=
for tool in "$@"; do
  command -v "${tool%:*}" >/dev/null || test -e "${tool%:*}" || missing="$missing ${tool#*:}"
done
test -n "$missing" || exit 0

policy=/usr/sbin/policy-rc.d
if test "$(id -u)" = 0 && command -v apt-get >/dev/null; then
  echo "installing:$missing"
  if ! test -e "$policy"; then
    trap 'rm -f "$policy"' EXIT
    printf '#!/bin/sh\nexit 101\n' >"$policy" && chmod +x "$policy"
  fi
  apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq $missing >/dev/null && exit 0
fi
echo "Some tests or benchmarks will be SKIPPED because packages are missing. As root, run: apt install$missing"
