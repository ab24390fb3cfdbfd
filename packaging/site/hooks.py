"""Hooks of MkDocs that build the site from pages that are written for GitHub."""

import json
import posixpath
import re
from pathlib import Path

from mkdocs.utils import copy_file, get_relative_url

ROOT = Path(__file__).resolve().parents[2]
MERMAID = ROOT / "bin/tools/site/node_modules/@mermaid-js/tiny"
LINK_TARGET = re.compile(r"(?<=\]\()[^)\s]+(?=\))")
PAGE_LINK = re.compile(r"\[([^\]]+)\]\(([^)\s]+\.md)\)")
CODE_BLOCK = re.compile(r"(?<=<code>)[^<]*(?=</code></pre>)")
PROMPT = re.compile(r"^[a-z0-9-]*\$ +", re.MULTILINE)
INTERNALS = ("dev/", "decisions/")
PARTS = {"kubernetes": "Kubernetes with kubeinit", "testbed": "Test bed", "reference": "Reference page"}


def linked_pages(text, directory=""):
    """Returns an entry of the navigation for each link to a page, with the link's text as its title."""
    return [{title: posixpath.join(directory, target)} for title, target in PAGE_LINK.findall(text)]


def sections(index):
    """Returns the text of each section of an index, by its heading."""
    parts = (ROOT / "docs" / index).read_text(encoding="utf-8").split("\n## ")[1:]
    return dict(part.split("\n", 1) for part in parts)


def on_config(config):
    """Makes a section of the navigation from each heading of the manual's index."""
    parts = {title: linked_pages(text) for title, text in sections("README.md").items()}
    parts["Test bed"] += linked_pages(sections("testbed/README.md")["Guides"], "testbed")
    navigation = [{title: pages} for title, pages in parts.items()]
    config["nav"] = [{"Contents": "README.md"}, *navigation, {"Source code": config["extra"]["repository"]}]


def on_page_markdown(markdown, page, config, **_):
    """Points the links that leave docs/ to the repository."""

    def resolve(match):
        target = match.group()
        path = posixpath.normpath(posixpath.join("docs", posixpath.dirname(page.file.src_uri), target))
        if not target.startswith("../") or path.startswith("docs/"):
            return target
        return f"{config['extra']['repository']}/blob/main/{path}"

    return LINK_TARGET.sub(resolve, markdown)


def mark_commands(block):
    """Marks the prompts and the output in a block that has prompts, so that the copy button leaves them out."""
    if not PROMPT.search(block.group()):
        return block.group()
    lines = block.group().splitlines(keepends=True)
    return "".join(
        PROMPT.sub(r'<span class="not-typed">\g<0></span>', line) if PROMPT.match(line) else f'<span class="not-typed">{line}</span>'
        for line in lines
    )


def on_page_content(html, **_):
    """Marks the commands, and removes the backslash that GitHub needs before a "|" in the code of a table."""
    html = CODE_BLOCK.sub(mark_commands, html)
    return re.sub(r"<td.*?</td>", lambda cell: cell.group().replace("\\|", "|"), html)


def on_post_page(html, page, **_):
    """Loads Mermaid on the pages that have a diagram."""
    if 'class="diagram"' not in html:
        return html
    source = get_relative_url("assets/mermaid/mermaid.js", page.url)
    scripts = f'<script src="{source}"></script><script>mermaid.run({{querySelector: ".diagram"}})</script>'
    return html.replace("</body>", scripts + "</body>")


def edit_search_index(site):
    """Leaves the contributors' pages out of the search, and lets the search weigh the headings that name a topic."""
    file = site / "search/search_index.json"
    index = json.loads(file.read_text(encoding="utf-8"))
    entries = [entry for entry in index["docs"] if not entry["location"].startswith(INTERNALS)]
    # A page's entry has the short title of the navigation. The theme ignores the next entry, which has the page's own title.
    for entry, following in zip(entries, entries[1:]):
        if "#" not in entry["location"]:
            entry["title"] = following["title"]
    # The entry of the page still has the text of these sections.
    index["docs"] = [entry for entry in entries if entry["title"] not in ("Details", "Limits")]
    # "Firewalls" must say that it is about a cluster. The longer title also ranks below the guides on the mesh.
    for entry in index["docs"]:
        if part := PARTS.get(entry["location"].partition("/")[0]):
            entry["title"] += f" ({part})"
    file.write_text(json.dumps(index), encoding="utf-8")


def on_post_build(config):
    """Edits the index of the search, and copies the style sheet, Mermaid and its licence into the site."""
    edit_search_index(Path(config["site_dir"]))
    copy_file(Path(__file__).with_name("manual.css"), Path(config["site_dir"], "assets/manual.css"))
    target = Path(config["site_dir"], "assets/mermaid")
    copy_file(MERMAID / "dist/mermaid.tiny.js", target / "mermaid.js")
    copy_file(MERMAID / "LICENSE", target / "LICENSE")
