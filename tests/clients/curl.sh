# Exercises a node, and prints each response. The arguments are the node's URL and a percent-encoded key.
set -eu
key=$1/key/$2

put=$(curl -sS -X PUT --data-binary '100.50 €' "$key")
revision=$(echo "$put" | tr -cd 0-9)
echo "$put"
curl -sS -w '\n' "$key"
curl -sS -w '\n' -X PUT --data-binary 0 -H 'If-None-Match: *' "$key"
printf 101 | curl -sS -w '\n' -T - -H "If-Match: \"$revision\"" "$key" # unknown length, so it is chunked
curl -sS -H 'Accept: application/x-ndjson' "$1/keys?prefix=$2"
curl -sS -w '\n' -X DELETE "$key"
# The watch keeps running in the background, and exits on its next write to the closed pipe.
{ curl -sN "$1/watch?prefix=$2&from_revision=$revision" 2>/dev/null & } |
    sed -n '/^id/p; /"deleted":true/q'
