# shellcheck shell=sh
# Makes the mirror the first host of each registry in the folder $CONFIG_PATH, until SIGTERM. The arguments are registries that
# get a folder if they have none.
#
# It only adds and removes the lines between two marks. So it needs no backup, the operator's edits stay, and a pod that was
# killed leaves nothing that the next one cannot remove.
set -eu
newline='
'
begin="# Begin of the mirror $RELEASE. Its DaemonSet adds and removes these lines."
end="# End of the mirror $RELEASE."
ca_file=$CONFIG_PATH/$RELEASE.pem

# Reads the folder's hosts.toml into $found, and its lines without the marked ones into $original.
load() {
    found=
    if [ -f "$1/hosts.toml" ]; then
        found=$(cat "$1/hosts.toml" && echo .)
        found=${found%.}
    fi
    original=${found:+${found%"$newline"}$newline}
    case $original in
    *"$begin"*"$end$newline"*) original=${original%%"$begin"*}${original#*"$end$newline"} ;;
    esac
}

# Replaces the loaded file of the folder $1 with the lines $2 in one step. Its mode, its owner and a missing last newline stay.
save() {
    text=$2
    case $found in
    "" | *"$newline") ;;
    *) text=${text%"$newline"} ;;
    esac
    if [ "$text" = "$found" ]; then
        return
    elif [ -z "$text" ]; then
        rm "$1/hosts.toml"
        rmdir --ignore-fail-on-non-empty "$1"
    else
        draft=$1/.$RELEASE
        [ -z "$found" ] || cp -p "$1/hosts.toml" "$draft"
        printf %s "$text" >"$draft"
        sync "$draft"
        mv "$draft" "$1/hosts.toml"
    fi
    echo "changed $1/hosts.toml"
}

# Links belong to other tools. A new hosts.toml would make containerd ignore the certificates beside it.
is_editable() {
    [ -d "$1" ] && [ ! -L "$1" ] && [ ! -L "$1/hosts.toml" ] && { [ -s "$1/hosts.toml" ] || [ -z "$(ls "$1")" ]; }
}

# containerd tries the hosts in their order. The keys above the first one belong to the registry itself.
with_mirror() {
    pending=$mirror
    while IFS= read -r line; do
        case $(printf %s "$line" | tr -d " \t\"'") in
        "[host."*)
            printf %s "$pending"
            pending=
            ;;
        esac
        printf '%s\n' "$line"
    done
    printf %s. "$pending"
}

add() {
    load "$1"
    case $(printf '\n%s' "$original" | tr -d " \t\"'") in
    # TOML allows neither the same table twice nor an addition to an inline table.
    *"${newline}[host.$MIRROR_URL]"* | *"${newline}host="*) save "$1" "$original" ;;
    *)
        lines=$(printf %s "$original" | with_mirror)
        save "$1" "${lines%.}"
        ;;
    esac
}

remove_all() {
    for folder in "$CONFIG_PATH"/*; do
        is_editable "$folder" || continue
        load "$folder"
        save "$folder" "$original"
    done
    rm -f "$ca_file"
}

trap remove_all EXIT
trap 'exit 0' TERM
remove_all
if [ -z "$MIRROR_URL" ]; then
    if ! address=$(printenv "$ADDRESS_VARIABLE"); then
        echo "error: the Service has no address yet. If this repeats, set containerd.url" >&2
        exit 1
    fi
    case $address in *:*) address="[$address]" ;; esac
    MIRROR_URL=$SCHEME://$address:$PORT
fi
mirror="$begin
[host.\"$MIRROR_URL\"]
capabilities = [\"pull\", \"resolve\"]
"
if [ -n "$MIRROR_CA" ]; then
    printf '%s\n' "$MIRROR_CA" >"$ca_file"
    mirror="${mirror}ca = \"$ca_file\"$newline"
fi
mirror=$mirror$end$newline

# A registry's folder would hide the operator's _default.
if [ ! -e "$CONFIG_PATH/_default" ] && [ ! -L "$CONFIG_PATH/_default" ]; then
    for registry in _default "$@"; do
        [ -L "$CONFIG_PATH/$registry" ] || mkdir -p "$CONFIG_PATH/$registry"
    done
fi
is_first=true
while :; do
    for folder in "$CONFIG_PATH"/*; do
        if is_editable "$folder"; then
            add "$folder"
        elif $is_first && [ ! -f "$folder" ]; then
            echo "skipped $folder, because its hosts.toml is missing, empty or behind a link"
        fi
    done
    if $is_first; then echo "the mirror is $MIRROR_URL"; fi
    is_first=false
    sleep 60 &
    wait $!
done
