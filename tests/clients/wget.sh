# Exercises a node, and prints each response. The arguments are the node's URL and a key.
set -eu
key=$1/key/$2

ask() {
    wget -qO - --content-on-error "$@" || test $? = 8 # 8 means an HTTP error status
    echo
}

put=$(ask --method PUT --body-data '100.50 €' "$key")
revision=$(echo "$put" | tr -cd 0-9)
echo "$put"
ask "$key"
ask --method PUT --body-data 0 --header 'If-None-Match: *' "$key"
ask --method PUT --body-data 101 --header "If-Match: \"$revision\"" "$key"
wget -qO - --header 'Accept: application/x-ndjson' "$1/keys?prefix=$2"
ask --method DELETE "$key"
# The watch keeps running in the background, and exits on its next write to the closed pipe.
{ wget -qO - "$1/watch?prefix=$2&from_revision=$revision" 2>/dev/null & } |
    sed -n '/^id/p; /"deleted":true/q'
