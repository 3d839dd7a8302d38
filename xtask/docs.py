"""`make docs`: builds the site in DIRECTORY/site, and checks its links, anchors and images.

The site mirrors the repository's layout, so the same relative links work in both. It includes the source
files that its pages link to, and so needs no address for the repository.
"""

import html
import os
import re
import shutil
import subprocess
import sys
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

# The path in an inline link, a link definition or an <img>.
LINK = re.compile(r'(\]\(|^\[[^\]\n]+\]: |<img src=")([^\s)#"]+)', re.MULTILINE)
SHOWN_BY_BROWSERS = {".json", ".png", ".svg"}


def resolve(page, link):
    return Path(os.path.normpath(page.parent / link))


def write(path, data):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(data)


def gather(source):
    summary = Path("docs/SUMMARY.md")
    index = LINK.sub(lambda link: f"{link[1]}{resolve(summary, link[2])}", summary.read_text("utf-8"))
    write(source / summary.name, index.encode())
    pages = {Path(path) for _, path in LINK.findall(index)}
    for page in pages:
        gather_page(page, pages, source)


def gather_page(page, pages, source):
    def include(link):
        target = resolve(page, link[2])
        if target == Path("docs/SUMMARY.md"):
            return link[1] + os.path.relpath("toc.html", page.parent)
        if target in pages or target.is_absolute() or ".." in target.parts or not target.exists():
            return link[0]
        if target.suffix in SHOWN_BY_BROWSERS:
            write(source / target, target.read_bytes())
            return link[0]
        text = "\n".join(sorted(os.listdir(target))) if target.is_dir() else target.read_text("utf-8")
        listing = f'<!DOCTYPE html><meta charset="utf-8"><title>{target}</title><pre>{html.escape(text)}</pre>'
        write(source / f"{target}.html", listing.encode())
        return link[0].rstrip("/") + ".html"

    write(source / page, LINK.sub(include, page.read_text("utf-8")).encode())


class Page(HTMLParser):
    def __init__(self, path):
        super().__init__()
        self.ids, self.links = set(), []
        self.feed(path.read_text("utf-8"))

    def handle_starttag(self, tag, attrs):
        self.ids.update(value for name, value in attrs if name == "id")
        if tag != "base":
            self.links += [value for name, value in attrs if name in ("href", "src")]


def broken_links(site):
    files = {path for path in site.rglob("*") if path.is_file()}
    pages = {path: Page(path) for path in sorted(files) if path.suffix == ".html"}
    for path, page in pages.items():
        for link in map(urlsplit, page.links):
            target = resolve(path, unquote(link.path)) if link.path else path
            has_anchor = not link.fragment or target in pages and unquote(link.fragment) in pages[target].ids
            if not link.scheme and not (target in files and has_anchor):
                yield f"{path.relative_to(site)}: broken link {link.geturl()}"


def main(book):
    shutil.rmtree(book / "src", ignore_errors=True)
    try:
        gather(book / "src")
    except FileNotFoundError as error:
        sys.exit(f"docs/SUMMARY.md lists {error.filename}, which does not exist")
    shutil.copy("docs/book.toml", book)
    shutil.copy("docs/book.css", book)
    build = subprocess.run(["mdbook", "build", book], stderr=subprocess.PIPE, text=True)
    # Text such as <name> passes for a tag and disappears, with only a warning.
    if build.returncode or "WARN" in build.stderr:
        sys.exit(build.stderr)
    if broken := list(broken_links(book / "site")):
        sys.exit("\n".join(broken))
    print(f"No link is broken. Open {book}/site/index.html")


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve())
