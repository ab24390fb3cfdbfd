// crawl follows the links of the site from the open page. It returns the faults, the pages that it has reached, and the
// files of the repository that those pages link to. It sends no request to another server.
async function crawl() {
  const repository = "https://github.com/planetmesh/planetmesh/blob/main/";
  const pages = new Map(); // the document of each URL; null for a dead link
  const sourceFiles = new Set();
  const faults = [];

  async function load(url) {
    if (!pages.has(url)) {
      const response = await fetch(url);
      const text = await response.text();
      const isHTML = response.headers.get("Content-Type").startsWith("text/html");
      pages.set(url, response.ok ? new DOMParser().parseFromString(isHTML ? text : "", "text/html") : null);
    }
    return pages.get(url);
  }

  async function checkLink(from, element) {
    const link = new URL(element.getAttribute("href") ?? element.getAttribute("src"), from);
    const url = link.origin + link.pathname;
    if (url.startsWith(repository)) {
      sourceFiles.add(url.slice(repository.length));
    }
    if (link.origin !== location.origin) {
      if (!element.matches("a, link[rel=canonical]")) {
        faults.push(`${from} loads ${link} from another server`);
      }
      return;
    }
    const target = await load(url);
    const anchor = decodeURIComponent(link.hash.slice(1));
    if (!target || (anchor && !target.getElementById(anchor))) {
      faults.push(`${from} has the dead link ${link}`);
    }
  }

  // Unlike GitHub, MkDocs needs an empty line around a list or a table, and four spaces before a nested list.
  function checkMarkup(url, page) {
    for (const element of page.querySelectorAll("article p, article li:not(:has(pre))")) {
      const markup = element.innerHTML.match(/\n *(- |1\. |\|).*/);
      if (markup) {
        faults.push(`${url} shows a list or a table as text: ${markup[0].trim()}`);
      }
    }
  }

  await load(location.href);
  for (const [url, page] of pages) { // also visits the pages that load adds meanwhile
    if (!page) {
      continue;
    }
    checkMarkup(url, page);
    for (const element of page.querySelectorAll("[href], [src]")) {
      await checkLink(url, element);
    }
  }
  return { faults, pages, sourceFiles };
}
