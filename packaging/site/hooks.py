"""Hooks of MkDocs that build the site from pages that are written for GitHub."""

import posixpath
import re
from pathlib import Path

from mkdocs.utils import copy_file, get_relative_url

ROOT = Path(__file__).resolve().parents[2]
MERMAID = ROOT / "bin/tools/site/node_modules/@mermaid-js/tiny"
LINK_TARGET = re.compile(r"(?<=\]\()[^)\s]+(?=\))")


def linked_pages(text):
    return [target for target in LINK_TARGET.findall(text) if target.endswith(".md")]


def on_config(config):
    """Makes a section of the navigation from each heading of the manual's index."""
    index = (ROOT / "docs/README.md").read_text(encoding="utf-8")
    navigation = [{"Contents": "README.md"}]
    for section in index.split("\n## ")[1:]:
        title, _, text = section.partition("\n")
        navigation.append({title: linked_pages(text)})
    navigation.append({"Source code": config["extra"]["repository"]})
    config["nav"] = navigation


def on_page_markdown(markdown, page, config, **_):
    """Points the links that leave docs/ to the repository."""

    def resolve(match):
        target = match.group()
        path = posixpath.normpath(posixpath.join("docs", posixpath.dirname(page.file.src_uri), target))
        if not target.startswith("../") or path.startswith("docs/"):
            return target
        return f"{config['extra']['repository']}/blob/main/{path}"

    return LINK_TARGET.sub(resolve, markdown)


def on_page_content(html, **_):
    """Removes the backslash that GitHub needs before a "|" in the code of a table."""
    return re.sub(r"<td.*?</td>", lambda cell: cell.group().replace("\\|", "|"), html)


def on_post_page(html, page, **_):
    """Loads Mermaid on the pages that have a diagram."""
    if 'class="diagram"' not in html:
        return html
    source = get_relative_url("assets/mermaid/mermaid.js", page.url)
    scripts = f'<script src="{source}"></script><script>mermaid.run({{querySelector: ".diagram"}})</script>'
    return html.replace("</body>", scripts + "</body>")


def on_post_build(config):
    """Copies Mermaid and its licence into the site."""
    target = Path(config["site_dir"], "assets/mermaid")
    copy_file(MERMAID / "dist/mermaid.tiny.js", target / "mermaid.js")
    copy_file(MERMAID / "LICENSE", target / "LICENSE")
