"""Checks in a minute that scripts/dist builds a small program reproducibly. Another suite checks the server.

The program embeds paths and times as the server does: in C, in C++, in a crate of a registry, in generated
code, and in the pages of the console.
"""

import re

from commands import ROOT, run

RELEASE_PROFILE = re.search(r"\[profile\.release\].*?\n\n", (ROOT / "Cargo.toml").read_text(), re.S)[0]
FILES = {
    "Cargo.toml": """
        package = { name = "folkmoot", edition = "2024" }
        dependencies = { pages.path = "crates/pages", slab = "0.4" }
        build-dependencies = { cc = "1" }
        [workspace]
    """
    + RELEASE_PROFILE,
    "build.rs": """fn main() {
        let here = std::env::current_dir().unwrap();
        cc::Build::new().file(here.join("one.c")).compile("one");
        cc::Build::new().cpp(true).file(here.join("two.cc")).compile("two");
        let out = std::env::var("OUT_DIR").unwrap();
        std::fs::write(out + "/generated.rs", "fn generated() -> &'static str { file!() }").unwrap();
    }""",
    "one.c": "const char *one(void) { return __FILE__ __TIME__; }",
    "two.cc": 'extern "C" const char *two() { return __FILE__ __TIME__; }',
    "src/main.rs": """
        include!(concat!(env!("OUT_DIR"), "/generated.rs"));
        unsafe extern "C" { safe fn one() -> *const u8; safe fn two() -> *const u8; }
        fn main() {
            let words: slab::Slab<String> = std::env::args().enumerate().collect();
            println!("{:?}", (one(), two(), generated(), pages::page(words.len() - 1), &words[0]));
        }""",
    "crates/pages/Cargo.toml": 'package = { name = "pages", edition = "2024" }',
    "crates/pages/build.rs": (ROOT / "crates/console/build.rs").read_text(),
    "crates/pages/src/lib.rs": """
        const FILES: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/files.rs"));
        pub fn page(index: usize) -> Vec<u8> { FILES[index].1.to_vec() }""",
    "console/dist/app/index.html.gz": "page",
    "scripts/dist": (ROOT / "scripts/dist").read_text(),
}


class Project:
    def __init__(self, folder):
        self.folder = folder / "sources"
        for name, text in FILES.items():
            (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
            (self.folder / name).write_text(text)
        self.variables = {"CARGO_HOME": folder / "cargo", "CARGO_TARGET_DIR": folder / "target"}
        run("cargo", "generate-lockfile", cwd=self.folder, **self.variables)

    def build(self):
        run("python3", "scripts/dist", "--out=out/folkmoot", cwd=self.folder, **self.variables)
        return run("sha256sum", "folkmoot", "folkmoot.debug", cwd=self.folder / "out")


def test_two_folders_give_one_binary(tmp_path):
    first = Project(tmp_path / "first")
    second = Project(tmp_path / "a second/deeper")

    assert first.build() == second.build()
    assert bytes(tmp_path) not in (second.folder / "out/folkmoot.debug").read_bytes()
