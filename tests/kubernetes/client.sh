# Runs in a pod, as an application would. Nothing is retried, and each request has its own connection.
#
#     client.sh call HOST METHOD PATH [BODY]     prints the response
#     client.sh load HOST FIRST_ID               writes new points and reads each one back, until /tmp/stop exists

# Sets $response. The API key is read each time, so that a test can rotate it.
request() {
    local key
    read -r key </tmp/key
    response="no connection"
    {
        printf '%s %s HTTP/1.1\r\nhost: %s\r\nconnection: close\r\napi-key: %s\r\ncontent-type: application/json\r\ncontent-length: %d\r\n\r\n%s' \
            "$2" "$3" "$1" "$key" "${#4}" "$4" >&3
        IFS= read -r -d '' -t 60 response <&3
    } 2>/dev/null 3<>"/dev/tcp/$1/6333"
}

call() {
    request "$1" "$2" "$3" "${4:-}"
    printf '%s' "$response"
}

# Prints a line for each point: its ID, the microseconds of its slower request, and "ok" or what went wrong.
load() {
    local id="$2" began written result
    until [[ -e /tmp/stop ]]; do
        began="${EPOCHREALTIME/./}" result=ok
        request "$1" PUT "/collections/c/points?wait=true" "{\"points\": [{\"id\": $id, \"vector\": [$id, 1]}]}"
        written="${EPOCHREALTIME/./}"
        if [[ "$response" != "HTTP/1.1 200 "* ]]; then
            result="write ${response##*$'\n'}"
        else
            request "$1" GET "/collections/c/points/$id" ""
            [[ "$response" == "HTTP/1.1 200 "* ]] || result="read ${response##*$'\n'}"
        fi
        echo "$id $((written - began > ${EPOCHREALTIME/./} - written ? written - began : ${EPOCHREALTIME/./} - written)) $result" || return
        id=$((id + 1))
        sleep 0.05
    done
}

trap '' PIPE
"$@"
