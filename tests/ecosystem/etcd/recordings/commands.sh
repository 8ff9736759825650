# The commands of the transcripts in this folder. URL is the server, and CLIENT the path of etcdctl.
# shellcheck shell=bash

etcdctl() {
    "$CLIENT" --endpoints "$URL" "$@"
}

# Usage: txn COMPARISONS SUCCESS FAILURE [FLAG]...    Semicolons separate the entries of each list.
txn() {
    local list
    for list in "$1" "$2" "$3"; do
        [ -z "$list" ] || tr ';' '\n' <<<"$list"
        echo
    done | etcdctl txn "${@:4}"
}

# Usage: request PATH [CURL_FLAG]...    Prints the body, and then the status code and the content type.
request() {
    curl --silent --show-error --no-buffer --write-out '\nHTTP %{http_code} %{content_type}\n' "${@:2}" "$URL$1" | sed -u '/^$/d'
}

# Usage: post METHOD BODY    The body @- is standard input.
post() {
    request "/v3/$1" --data-binary "$2"
}

# Usage: repeat COUNT TEXT
repeat() {
    awk -v count="$1" -v text="$2" 'BEGIN { while (count-- > 0) printf "%s", text }'
}

# Usage: wait_for_keys PREFIX COUNT
wait_for_keys() {
    until [ "$(etcdctl get --prefix --keys-only "$1" | grep -c .)" = "$2" ]; do
        sleep 0.05
    done
}

# Hides the lease id that the server has chosen for a lock or a campaign.
hide_id() {
    sed -u -E 's|/[0-9a-f]+$|/ID|'
}

# Hides a field of watch responses that only etcdctl 3.7 prints.
hide_empty_reason() {
    sed -u -E 's/,"CancelReason":""//'
}

# Hides the seconds that a lease has left, unless it has expired.
hide_remaining() {
    sed -E 's/remaining\([0-9]+s\)/remaining(SECONDS)/; s/"TTL":"[0-9]+"/"TTL":"SECONDS"/'
}

# Hides the wording of a JSON parser's error, which Go's protobuf library varies on purpose.
hide_message() {
    sed -E 's/"message": ?".+"/"message":"TEXT"/'
}

# Hides the patch release of etcd 3.7.
hide_patch() {
    sed -E 's/3\.7\.[0-9]+/3.7.PATCH/g'
}
