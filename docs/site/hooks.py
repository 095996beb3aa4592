"""Hooks for MkDocs that make every Markdown file of the repository a page.

Links are written for GitHub. On the site, a link to a Markdown file, or to a folder with a README, leads to its page.
A link to any other file leads to the repository. A link to a missing file logs a warning, which fails the build;
MkDocs then checks the anchors.
"""

import logging
import os
import posixpath
import re
import shutil
import subprocess
from pathlib import Path
from urllib.parse import unquote, urlsplit

from markdown import Extension
from markdown.preprocessors import Preprocessor
from markdown.treeprocessors import Treeprocessor
from mkdocs.structure.files import File
from mkdocs.utils import get_relative_url
from pymdownx.slugs import slugify

ROOT = Path(__file__).resolve().parents[2]
# A link with this title leads to the root of an SDK's sources on GitHub, and to its generated reference on the site.
REFERENCE_TITLE = "API reference"
REFERENCES = {
    "sdk-rust/src/lib.rs": "api/rust/folkmoot_client/index.html",
    "sdk-python/python/folkmoot": "api/python.html",
    "sdk-python/python/folkmoot/sync": "api/python-sync.html",
    "sdk-node/src/index.ts": "api/node/index.html",
    "sdk-jvm/src/main/java/io/folkmoot": "api/java/io/folkmoot/package-summary.html",
    "sdk-jvm/src/main/kotlin/io/folkmoot/kotlin": "api/kotlin/index.html",
    "sdk-go": "api/go.html",
}
# Pages that go on with generated text, and the variable that names its file.
APPENDICES = {"reference/parity.md": "DOCS_PARITY", "api/go.md": "DOCS_GO"}
HTML_LINK = re.compile(r'(<(?:a|img|source)\b[^>]*?\b(?:href|src|srcset)=")([^"]*)')
REMOTE_RESOURCE = re.compile(
    r"""(?:<(?:script|img|iframe)\b[^>]*\bsrc=|<link\b(?![^>]*canonical)[^>]*\bhref=|@import\s*|\burl\()"""
    r"""["']?((?:https?:)?//[^"')\s>]+)"""
)

log = logging.getLogger("mkdocs.hooks")


def git_files(*arguments):
    output = subprocess.check_output(["git", "ls-files", "-z", *arguments], cwd=ROOT, text=True)
    return [path for path in output.split("\0") if (ROOT / path).is_file()]


def site_path(path):
    """Returns the path in the site for a path in the repository."""
    # The prefix keeps README.md from replacing index.md, and SECURITY.md from replacing security.md on macOS.
    return path.removeprefix("docs/") if path.startswith("docs/") else f"repo/{path}"


def repository_path(path):
    return path.removeprefix("repo/") if path.startswith("repo/") else f"docs/{path}"


class GitHubMarkdown(Extension):
    """Renders as GitHub does, where the pages depend on it."""

    def extendMarkdown(self, md):
        # After code blocks are set aside, and before HTML is.
        md.preprocessors.register(GitHubLines(md), "github_lines", 22)
        # Before MkDocs resolves and checks the links.
        md.treeprocessors.register(GitHubElements(md), "github_elements", 1)


class GitHubLines(Preprocessor):
    def run(self, lines):
        text = "\n".join(lines)
        # In a list, Python-Markdown needs an indent of four spaces, and a blank line after an item's last paragraph.
        text = re.sub(r"^ {2,3}(?=\S)", "    ", text, flags=re.MULTILINE)
        text = re.sub(r"(\n\n(?: {4}.*\n)+)(?=- |\d+\. )", "\\1\n", text)
        # It renders Markdown inside HTML only with this attribute.
        return re.sub(r"^<details\b", "<details markdown", text, flags=re.MULTILINE).split("\n")


class GitHubElements(Treeprocessor):
    def run(self, root):
        for code in root.iterfind(".//td//code"):
            code.text = code.text.replace("\\|", "|")
        for element in root.iter():
            if attribute := {"a": "href", "img": "src"}.get(element.tag):
                element.set(attribute, links.rewrite(element.get(attribute, ""), title=element.get("title")))
        blocks = self.md.htmlStash.rawHtmlBlocks
        for index, block in enumerate(blocks):
            if isinstance(block, str):
                blocks[index] = HTML_LINK.sub(lambda link: link[1] + links.rewrite(link[2], is_html=True), block)


class Links:
    """Translates the links of `page`, the file that is being rendered."""

    def __init__(self, repo_url, files):
        self.repo_url = repo_url
        # READMEs that are published with a package need absolute links.
        self.own_url = re.compile(re.escape(repo_url) + r"(?:/(?:blob|tree)/main/([^#?]*)|/)?(?:#.*)?")
        paths = git_files("--cached", "--others", "--exclude-standard")
        self.paths = {*paths, *(str(folder) for path in paths for folder in Path(path).parents)}
        self.files = files
        self.page = None

    def rewrite(self, link, title=None, is_html=False):
        source = repository_path(self.page.src_uri)
        url = urlsplit(link)
        if own := self.own_url.fullmatch(link):
            path = posixpath.normpath(unquote(own[1] or "."))
        elif url.scheme or url.netloc or not url.path:
            return link
        else:
            path = posixpath.normpath(posixpath.join(posixpath.dirname(source), unquote(url.path)))
        anchor = f"#{url.fragment}" if url.fragment else ""

        if path not in self.paths:
            log.warning(f"{source}: link to a missing file: {link}")
            return self.repo_url
        if title == REFERENCE_TITLE:
            # The scheme hides the link from MkDocs. `on_page_content` removes it.
            return f"site:{REFERENCES[path]}"
        for candidate in path, posixpath.normpath(f"{path}/README.md"):
            file = self.files.get_file_from_path(site_path(candidate))
            if file and not file.inclusion.is_excluded():
                # MkDocs does not resolve links in HTML.
                if is_html:
                    return get_relative_url(file.url, self.page.url) + anchor
                return get_relative_url(file.src_uri, self.page.src_uri) + anchor
        return f"{self.repo_url}/{'tree' if (ROOT / path).is_dir() else 'blob'}/main/{path}{anchor}"


def expand_nav(entry, config, files):
    """Translates the paths of an entry of `nav`, and expands folders."""
    if isinstance(entry, list):
        return [expand_nav(item, config, files) for item in entry]
    if isinstance(entry, dict):
        return {title: expand_nav(item, config, files) for title, item in entry.items()}
    if entry in REFERENCES.values():
        return entry
    if entry.endswith("/"):
        pages = sorted(page.name for page in (ROOT / "docs" / entry).glob("*.md") if page.name != "README.md")
        index = (ROOT / "docs" / entry / "README.md").read_text()
        for page in pages:
            if f"({page})" not in index:
                log.warning(f"docs/{entry}README.md: the index doesn't list {page}")
        return [{"Index": f"{entry}README.md"}, *(entry + page for page in pages)]
    path = site_path(posixpath.normpath(f"docs/{entry}"))
    if not files.get_file_from_path(path):
        log.warning(f"mkdocs.yml: nav lists a file that is missing or not tracked: {entry}")
    return path


def on_config(config):
    config.markdown_extensions.append(GitHubMarkdown())
    # The same anchors as on GitHub.
    config.mdx_configs["toc"]["slugify"] = slugify(case="lower")


def on_files(files, config):
    global links
    for path in git_files("*.md", "*.svg", "*.png", ":!docs"):
        if not (ROOT / path).is_symlink():
            file = File.generated(config, site_path(path), abs_src_path=str(ROOT / path))
            file.edit_uri = f"../{path}"
            files.append(file)
    config.nav = expand_nav(config.nav, config, files)
    links = Links(config.repo_url, files)


def on_page_markdown(markdown, page, **_):
    links.page = page.file
    variable = APPENDICES.get(page.file.src_uri)
    if variable and (appendix := os.environ.get(variable)):
        markdown += Path(appendix).read_text()
    # Removes rustdoc's attributes, as in "rust,no_run".
    return re.sub(r"^(```\w+),.*", r"\1", markdown, flags=re.MULTILINE)


def on_page_content(html, page, **_):
    return re.sub(r'href="site:([^"]*)', lambda link: f'href="{get_relative_url(link[1], page.url)}', html)


def on_post_page(html, **_):
    # With this attribute, the theme requests the number of stars from GitHub.
    return html.replace(' data-md-component="source"', "")


def on_post_build(config):
    """Adds the references that `make docs` has generated into the folder DOCS_API, and checks the whole site."""
    if not (references := os.environ.get("DOCS_API")):
        return
    site = Path(config.site_dir)
    shutil.copytree(references, site / "api", dirs_exist_ok=True)
    for entry in REFERENCES.values():
        if not (site / entry).is_file():
            log.warning(f"entry page of an API reference is missing: {entry}")
    for file in *site.rglob("*.html"), *site.rglob("*.css"):
        for url in REMOTE_RESOURCE.findall(file.read_text()):
            log.warning(f"{file.relative_to(site)}: loads a resource from another host: {url}")
