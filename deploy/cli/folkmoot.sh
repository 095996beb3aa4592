#!/bin/sh
# The command of the npm package. Node only finds the binary, which then replaces this shell: Node 20 cannot replace its
# own process, and a parent cannot forward SIGKILL or SIGSTOP. npm calls this file through a symbolic link.
folkmoot_path=$(node --eval 'require(path.join(fs.realpathSync(process.argv[1]), "../locate.js"))' "$0" </dev/null) || exit
exec "$folkmoot_path" "$@"
