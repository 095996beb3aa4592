function __folkmoot_complete
    set -l typed (commandline --current-process --tokenize --cut-at-cursor)
    set -l current (commandline --current-token --cut-at-cursor)
    set -l program (string replace --regex -- '^~' $HOME $typed[1])
    command -q $program; or return

    command $program __complete $typed "$current" </dev/null 2>/dev/null
    and return

    # The name of a file may follow --flag=.
    set -l parts (string match --regex -- '^(--[^=]*=|)(.*)' "$current")
    string join \n -- $parts[2](__fish_complete_path "$parts[3]")
end
complete --command folkmoot --no-files --arguments '(__folkmoot_complete)'
