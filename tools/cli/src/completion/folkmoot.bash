_folkmoot() {
    local line=${COMP_LINE:0:COMP_POINT} closing candidates candidate
    COMPREPLY=()

    # COMP_WORDS is split at colons, as in HOST:PORT. xargs splits at spaces and removes quotes, but runs no
    # substitution. The added quotes make an empty last word count, or close its open quote.
    for closing in "''" "'" '"'; do
        printf '%s\n' "$line$closing" | xargs true 2>/dev/null && break
    done
    if ! candidates=$(printf '%s\n' "$line$closing" | xargs "${1/#\~/$HOME}" __complete 2>/dev/null); then
        compopt -o default 2>/dev/null
        return
    fi

    # bash replaces only $2, the part of the word after its last colon, equals sign or open quote.
    local word=${line##* }
    local kept=${word%"$2"}
    kept=${kept//[\"\']/}
    while IFS=$'\t' read -r candidate _; do
        if [[ -n $candidate ]]; then
            COMPREPLY+=("${candidate#"$kept"}")
        fi
    done <<< "$candidates"
}
complete -F _folkmoot folkmoot
