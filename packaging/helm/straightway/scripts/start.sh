# shellcheck shell=sh
# Runs the program with these arguments. It refuses a size below that of its cache file, as after a rollback, so it then gets the file's size.

# Prints the setting `size` in bytes, and fails for a share. For numfmt, 1G is 10^9 and 1Gi is 2^30.
wanted_bytes() {
    sed -n 's/^size = //p' "$config" | tr -d '" _' | tr '[:lower:]' '[:upper:]' |
        sed -E 's/([KMGT])(IB?)?$/\1i/; s/B(YTES?)?$//' | numfmt --from=auto 2>/dev/null
}

# With `format`, the operator asks for an empty cache of the new size.
is_overridden() {
    [ -n "$STRAIGHTWAY_SIZE$STRAIGHTWAY_FORMAT" ] || grep -qiE '^format = "?(true|y|on|1)' "$config"
}

config=/etc/straightway/config/straightway.toml
present=$(stat --format=%s /var/lib/straightway/straightway.cache 2>/dev/null) || present=0
if ! is_overridden && wanted=$(wanted_bytes) && [ "$present" -gt "$wanted" ]; then
    echo "warning: the cache keeps its $present bytes, because it cannot shrink to $wanted. For a smaller one, replace the volume" >&2
    export STRAIGHTWAY_SIZE="$present"
fi
exec straightway "$@"
