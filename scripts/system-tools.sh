# shellcheck shell=bash
# Finds the tools that come from the system's packages, and installs the missing ones on Debian and Ubuntu. scripts/setup
# sources this file. It must run in bash 3.2, which macOS has.
#
# A tool counts as installed if it works, wherever it is. No package that starts a service is installed: SERVERS are
# unpacked into the cache instead. The suite `setup.fresh-machine` checks that.

SERVERS=' redis-server haproxy prometheus '
RUST_MINOR_MIN=$(sed -En 's/^rust-version = "1\.([0-9]+).*/\1/p' "${root:?}/Cargo.toml")
PYTHON=${PYTHON:-python3}
PYTHON_HINT='Python must be 3.10 or newer. PYTHON=python3.12 selects another one.'

# What `need` and `want` have found to be missing, separated by spaces.
missing=''
wanted=''

say() { echo "setup: $*" >&2; }

# Prints a command, and runs it.
run() {
  say "$*"
  "$@"
}

# works TOOL: succeeds if the tool does what the build or the tests need.
works() {
  case $1 in
    rust) [[ $(cargo --version) =~ ^cargo\ 1\.([0-9]+) ]] && ((BASH_REMATCH[1] >= RUST_MINOR_MIN)) ;;
    cc) compiles "${CC:-cc}" c stdio.h ;;
    c++) compiles "${CXX:-c++}" c++ cstddef ;;
    libclang) has_libclang ;;
    # Apple silicon needs Rosetta for the protoc that a crate carries.
    protoc) [ "$(uname -s)" != Darwin ] || protoc --version || arch -x86_64 /usr/bin/true ;;
    node) node --version && command -v npm ;;
    python) "$PYTHON" -c 'import sys, ensurepip; sys.exit(sys.version_info < (3, 10))' ;;
    java) javac -version ;;
    ruby) ruby -r ffi -r minitest -r puma -e 0 ;;
    chromium) command -v chromium || command -v google-chrome || command -v chromium-browser ;;
    fonts) fc-list --quiet Inter && fc-list --quiet 'DejaVu Sans' && fc-list --quiet 'DejaVu Sans Mono' ;;
    redis-server) redis-server --version ;;
    haproxy) haproxy -v ;;
    prometheus) prometheus --version && promtool --version ;;
    zookeeper) [ -e /usr/share/java/zookeeper.jar ] ;;
    debian-archive-keyring) [ -e /usr/share/keyrings/debian-archive-keyring.gpg ] ;;
    podman) dpkg --status podman netavark aardvark-dns iptables containernetworking-plugins ;;
    *) command -v "$1" ;;
  esac >/dev/null 2>&1
}

# compiles COMPILER LANGUAGE HEADER
compiles() {
  # shellcheck disable=SC2086 # As for make, a compiler may be several words.
  printf '#include <%s>\nint main() { return 0; }\n' "$3" | $1 -x "$2" - -o /dev/null
}

# Succeeds if bindgen, which reads RocksDB's C header, will find a libclang. The folders and the names of the files are
# those that it tries, in its crate clang-sys.
has_libclang() {
  local folders="${LIBCLANG_PATH:-}" prefix folder file
  if [ -z "$folders" ]; then
    prefix=$("${LLVM_CONFIG_PATH:-llvm-config}" --prefix) && folders="$prefix/lib:$prefix/lib64"
    prefix=$(xcode-select --print-path) && folders="$prefix/usr/lib:$prefix/Toolchains/*/usr/lib:$folders"
    folders="$folders:${LD_LIBRARY_PATH:-}:${LIBRARY_PATH:-}:/usr/local/llvm*/lib*"
    for prefix in /usr/local /usr; do folders="$folders:$prefix/lib*:$prefix/lib*/*:$prefix/lib*/*/*"; done
  fi

  local IFS=:
  for folder in $folders; do
    # LIBCLANG_PATH may name the file. libclang-cpp is another library.
    for file in "$folder" "$folder"/libclang.{so*,dylib} "$folder"/libclang-[0-9]*.so*; do
      if [ -f "$file" ] && [[ $file == */libclang* ]] && IFS=' ' is_libclang "$file"; then return 0; fi
    done
  done
  return 1
}

# Links a call against the file, which fails for a library of another processor or with missing dependencies.
is_libclang() {
  # shellcheck disable=SC2086
  echo 'void *clang_createIndex(int, int); int main() { return !clang_createIndex(0, 0); }' |
    ${CC:-cc} -x c - -x none "$1" -o /dev/null
}

# Prints the name of the system's package manager, or nothing.
package_manager() {
  # Other systems offer apt too, but its database is empty there.
  if command -v apt-get >/dev/null && dpkg-query --show dpkg >/dev/null 2>&1; then
    echo apt-get
    return
  fi
  local name
  for name in dnf pacman zypper brew; do
    if command -v $name >/dev/null; then echo $name && return; fi
  done
}

# packages_of MANAGER TOOL: prints the packages that provide a tool.
packages_of() {
  case $1:$2 in
    brew:cc | brew:c++ | brew:libclang | brew:make | *:rust) ;;
    apt-get:cc) echo gcc libc6-dev ca-certificates ;;
    *:cc | pacman:c++) echo gcc ;;
    apt-get:c++) echo g++ ;;
    *:c++) echo gcc-c++ ;;
    apt-get:libclang) echo libclang-dev ;;
    pacman:libclang) echo clang ;;
    *:libclang) echo clang-devel ;;
    *:protoc) echo protobuf ;;
    brew:node) echo node ;;
    *:node) echo nodejs npm ;;
    apt-get:python) echo python3 python3-venv ;;
    dnf:python | zypper:python) echo python3 ;;
    dnf:ip) echo iproute ;;
    *:ip) echo iproute2 ;;
    dnf:ps | pacman:ps) echo procps-ng ;;
    *:ps) echo procps ;;
    apt-get:curl) echo curl ca-certificates ;;
    apt-get:dig) echo bind9-dnsutils ;;
    dnf:dig | zypper:dig) echo bind-utils ;;
    *:dig) echo bind ;;
    apt-get:java) echo default-jdk-headless ;;
    pacman:java) echo jdk-openjdk ;;
    brew:java) echo openjdk ;;
    *:java) echo java-devel ;;
    *:mvn) echo maven ;;
    apt-get:ruby) echo ruby ruby-ffi puma ;;
    apt-get:fonts) echo fontconfig fonts-inter fonts-dejavu-core ;;
    dnf:fonts) echo fontconfig rsms-inter-fonts dejavu-sans-fonts dejavu-sans-mono-fonts ;;
    pacman:fonts) echo fontconfig inter-font ttf-dejavu ;;
    *:fonts) echo fontconfig inter-fonts dejavu-fonts ;;
    *:age-keygen) echo age ;;
    apt-get:redis-server) echo redis-server ;;
    *:redis-server) echo redis ;;
    # Where it's missing, it isn't the init system, and so starts nothing.
    *:systemd-analyze) echo systemd ;;
    pacman:dpkg-shlibdeps | zypper:dpkg-shlibdeps) echo dpkg ;;
    *:dpkg-shlibdeps) echo dpkg-dev ;;
    # Only the suites that run on request use the rest.
    *:mkfs.ext4) echo e2fsprogs ;;
    *:bwrap) echo bubblewrap ;;
    apt-get:buildah) echo buildah ca-certificates ;;
    apt-get:podman) echo podman netavark aardvark-dns iptables containernetworking-plugins ;;
    apt-get:containerd) echo containerd runc ;;
    apt-get:qemu-aarch64) echo qemu-user ;;
    apt-get:tinyproxy) echo tinyproxy-bin ;;
    apt-get:wine) echo wine wine64 ;;
    apt-get:zookeeper) echo libzookeeper-java ;;
    *) echo "$2" ;;
  esac
}

# packages MANAGER TOOL...: prints their packages on one line, each once.
packages() {
  local tool package all=''
  for tool in "${@:2}"; do
    for package in $(packages_of "$1" "$tool"); do
      [[ "$all " == *" $package "* ]] || all+=" $package"
    done
  done
  echo "${all# }"
}

# Prints those of the tools that don't work.
broken() {
  local tool
  for tool; do works "$tool" || printf ' %s' "$tool"; done
}

# Both only take note. `install_missing` then handles all tools at once.
need() { missing+=$(broken "$@"); }
# An optional tool is installed along with the others, but is no reason to ask for root.
want() { wanted+=$(broken "$@"); }

# Installs what is missing, or exits with one message that lists all of it.
# shellcheck disable=SC2086 # The lists are split into tools.
install_missing() {
  [ -n "$missing" ] || return 0

  local manager tool installed='' unpacked=''
  manager=$(package_manager)
  for tool in $missing; do
    if [[ $manager == apt-get && $SERVERS == *" $tool "* ]]; then unpacked+=" $tool"; else installed+=" $tool"; fi
  done

  if [[ -n $installed && $manager == apt-get ]] && may_install "$installed " && apt_install $installed; then
    hash -r
    installed=$(broken $installed)
    if [ -n "$installed" ]; then
      say "the system's packages of these tools are too old or broken, put others on the PATH:$installed"
      if [[ $installed == *python* ]]; then say "$PYTHON_HINT"; fi
      exit 1
    fi
  fi
  [ -z "$installed" ] || report_missing "$manager" $installed

  for tool in $unpacked; do unpack "$tool"; done
  missing='' wanted=''
}

# Fails for a list with Rust, which the user chooses, or with Ubuntu's Chromium, which installs the service snapd.
may_install() {
  [[ $1 != *' rust '* ]] && ! { [[ $1 == *' chromium '* ]] && grep -qs '^ID=ubuntu' /etc/os-release; }
}

# apt_install TOOL...: fails without root. Also installs the optional tools, if the system offers them.
# shellcheck disable=SC2046,SC2086
apt_install() {
  local sudo=''
  if [ "$(id -u)" != 0 ]; then
    # This asks for the password, if sudo needs one and there is a terminal.
    command -v sudo >/dev/null && run sudo true || return 1
    sudo=sudo
  fi
  # Another suite may be installing its packages.
  local install="$sudo env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends"
  install+=' -o DPkg::Lock::Timeout=600'

  # The existing lists of packages come first, because an update can take longer than the installation.
  if ! apt-get install --simulate -qq $(packages apt-get "$@") >/dev/null 2>&1; then
    run $sudo apt-get update -qq || true
  fi
  local tool optional=''
  for tool in $wanted; do
    if apt-get install --simulate -qq $(packages apt-get "$tool") >/dev/null 2>&1; then optional+=" $tool"; fi
  done

  # Old lists name files that the mirror no longer has.
  run $install $(packages apt-get "$@" $optional) >/dev/null || {
    run $sudo apt-get update -qq && run $install $(packages apt-get "$@") >/dev/null
  }
}

# report_missing MANAGER TOOL...: says how to install the tools, and exits.
report_missing() {
  local manager=$1 tools=" ${*:2} " install
  case $manager in
    pacman) install='sudo pacman -S --needed' ;;
    brew) install='brew install' ;;
    *) install="sudo $manager install" ;;
  esac
  local all_packages optional='' tool
  for tool in $wanted; do
    [[ $tools == *" $tool "* ]] || optional+=${optional:+ }$tool
  done
  all_packages=$(packages "$manager" "${@:2}")

  {
    echo "setup: these tools are missing or too old:${tools% }"
    echo 'Install them, and then run make again:'
    echo
    if [[ $(uname -s) == Darwin && $tools =~ \ (cc|c\+\+|libclang|make)\  ]]; then echo '    xcode-select --install'; fi
    if [[ -n $manager && -n $all_packages ]]; then echo "    $install $all_packages"; fi
    if [[ -z $manager && -n $all_packages ]]; then echo "    the packages for these, from your system: $all_packages"; fi
    if [[ $tools == *' rust '* ]]; then echo "    Rust 1.$RUST_MINOR_MIN or newer, from https://rustup.rs"; fi
    if [[ $tools == *' ruby '* && $manager != apt-get ]]; then echo '    gem install ffi minitest puma'; fi
    echo
    if [ -n "$optional" ]; then echo "These packages are optional, and speed up the first build: $optional"; fi
    if [[ $tools == *' python '* ]]; then echo "$PYTHON_HINT"; fi
    if [[ $tools == *' c++ '* || $tools == *' libclang '* ]]; then
      echo 'make run ROCKSDB=no needs neither c++ nor libclang. LIBCLANG_PATH names the folder of a libclang.'
    fi
    if [[ $tools == *' node '* ]]; then echo 'make run CONSOLE=no needs no node.'; fi
  } >&2
  exit 1
}

# unpack SERVER: unpacks a package and the libraries that it lacks into the cache, and adds its programs to the cache's
# folder `bin`. It needs no root, because apt gets lists and downloads of its own.
unpack() {
  local folder=${cache:?}/servers/$1
  local apt=$folder/apt
  local private=(-qq -o "Dir::State::Lists=$apt/lists" -o "Dir::Cache=$apt" -o Debug::NoLocking=1)
  private+=(-o "APT::Sandbox::User=$(id -un)")

  rm -rf "$folder"
  mkdir -p "$folder" "$apt/lists/partial" "$apt/archives/partial" "$cache/bin"
  run apt-get update "${private[@]}" || true
  # Redis's server is a link to a program of its tools, which the system may already have.
  local packages=("$1")
  if [ "$1" = redis-server ]; then packages+=(redis-tools); fi
  run apt-get install "${private[@]}" -y --download-only --reinstall --no-install-recommends "${packages[@]}" >/dev/null

  local file
  for file in "$apt"/archives/*.deb; do dpkg-deb --extract "$file" "$folder"; done
  rm -rf "$apt"

  local libraries='' programs=$1 program
  for file in "$folder"/{,usr/}lib/*-linux-*; do libraries+=$file:; done
  if [ "$1" = prometheus ]; then programs+=' promtool'; fi
  for program in $programs; do
    file=$folder/usr/bin/$program
    [ -e "$file" ] || file=$folder/usr/sbin/$program
    printf '#!/usr/bin/env bash\nLD_LIBRARY_PATH=%q exec %q "$@"\n' "${libraries%:}" "$file" >"$cache/bin/$program"
    chmod +x "$cache/bin/$program"
  done

  hash -r
  works "$1" || { say "the unpacked $1 does not run: install it, and run make again; folder=$folder" && exit 1; }
}
