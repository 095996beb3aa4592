#compdef folkmoot

_folkmoot() {
    local program=${(Q)words[1]} output
    local -a typed=("${(@Q)words[1,CURRENT-1]}" "${(Q)PREFIX}")
    if ! output=$("${program/#\~/$HOME}" __complete "${typed[@]}" </dev/null 2>/dev/null); then
        compset -P '--[^=]#='
        _files
        return
    fi

    # _describe expects a colon before the description.
    local -a candidates=(${(f)output})
    candidates=("${(@)candidates//:/\\:}")
    candidates=("${(@)candidates/$'\t'/:}")
    _describe folkmoot candidates
}

# From a folder in fpath, this file runs as the function itself.
if [[ $funcstack[1] == _folkmoot ]]; then
    _folkmoot "$@"
else
    compdef _folkmoot folkmoot
fi
