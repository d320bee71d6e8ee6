# Exercises a node, and prints each response. The arguments are the node's URL and a key.
set -eu
key=$1/key/$2

ask() {
    http --ignore-stdin --body --pretty none "$@"
    echo
}

put=$(ask PUT "$key" --raw '100.50 €')
revision=$(echo "$put" | tr -cd 0-9)
echo "$put"
ask "$key"
ask PUT "$key" 'If-None-Match: *' --raw 0
ask PUT "$key" "If-Match: \"$revision\"" --raw 101 --chunked
http --ignore-stdin --stream --body "$1/keys" "prefix==$2" Accept:application/x-ndjson
ask DELETE "$key"
# The watch keeps running in the background, and exits on its next write to the closed pipe.
{ http --ignore-stdin --stream --body "$1/watch" "prefix==$2" "from_revision==$revision" 2>/dev/null & } |
    sed -n '/^id/p; /"deleted":true/q'
