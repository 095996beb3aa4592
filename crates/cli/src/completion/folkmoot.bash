_folkmoot() {
    local line=${COMP_LINE:0:COMP_POINT} candidates candidate
    COMPREPLY=()

    # COMP_WORDS is split at colons, as in HOST:PORT. xargs splits at spaces and removes quotes, but runs no
    # substitution. The added quotes make an empty last word count.
    if ! candidates=$(printf "%s''\n" "$line" | xargs "${1/#\~/$HOME}" __complete 2>/dev/null); then
        compopt -o default 2>/dev/null
        return
    fi

    # bash replaces only $2, the part of the word after its last colon or equals sign.
    local word=${line##* }
    local kept=${word%"$2"}
    while IFS=$'\t' read -r candidate _; do
        if [[ -n $candidate ]]; then
            COMPREPLY+=("${candidate#"$kept"}")
        fi
    done <<< "$candidates"
}
complete -F _folkmoot folkmoot
