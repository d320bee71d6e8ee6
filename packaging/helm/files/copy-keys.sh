#!/bin/sh
# The sidecar of a node. It copies the node's own keys from the Secrets to a volume that the node's container mounts.
# All pods of a StatefulSet mount the same Secret, and the kubelet never updates a `subPath` mount.
umask 077
from=/etc/vaultdb/all-keys
to=/etc/vaultdb/keys
node=node${HOSTNAME##*-}
trap 'exit 0' TERM

copy() {
  test -e "$from/$1" || return 1
  cmp -s "$from/$1" "$to/$1" || { cp -f "$from/$1" "$to/.new" && mv -f "$to/.new" "$to/$1" && echo "Copied $1."; }
}

copied=
while true; do
  version=$(readlink "$from/..data")
  if test "$version" != "$copied"; then
    missing=
    for file in ca.crt peers "$node.key" "$node.crt" "$node.peer-key"; do
      copy "$file" || missing="$missing $file"
    done
    # The token exists only once the cluster runs, and the client certificate only if the nodes ask for one.
    for file in token client.key client.crt; do
      copy "$file"
    done
    if test -z "$missing"; then touch "$to/.complete"; else echo "Waiting for these files in the Secret:$missing"; fi
    copied=$version
  fi
  sleep 2 &
  wait
done
