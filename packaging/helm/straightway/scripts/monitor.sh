# shellcheck shell=sh
# Functions that ask a pod's monitoring port. The chart puts them in front of the scripts that call them.

# Prints the response of the host $1 for the page $2, and fails unless its status is 200. The image has no HTTP client for that.
monitor() {
    # shellcheck disable=SC2016
    request='exec 3<>"/dev/tcp/$0/8084" && printf "GET /%s HTTP/1.0\r\nHost: localhost\r\n\r\n" "$1" >&3 && cat <&3'
    response=$(timeout 5 bash -c "$request" "$1" "$2" 2>/dev/null)
    printf '%s\n' "$response"
    case $response in
    HTTP/1.?" 200"*) ;;
    *) return 1 ;;
    esac
}

# Prints "member" or "single" for the host $1, and nothing if it is down or still waits for a cluster.
role() {
    case $(monitor "$1" metrics) in
    *straightway_cluster_has_leader*) echo member ;;
    *straightway_cache_*) echo single ;;
    esac
}
