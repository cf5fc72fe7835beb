"""Expressions that find things on the map's page, and what users do there."""

from browser.browser import Browser

SUMMARY = "document.getElementById('summary').textContent"
OUTAGE = "document.getElementById('outage').innerText"
DETAILS = "document.querySelector('aside').innerText"
CHIPS = "[...document.querySelectorAll('#containers .chip')].map(one => one.innerText)"

OUTSIDE = """[...document.querySelectorAll('#hosts .chip, #hosts .host')].filter(one => {
    const around = one.parentElement.closest('.host, section');
    const inner = one.getBoundingClientRect(), outer = around.getBoundingClientRect();
    return inner.right > outer.right || inner.bottom > outer.bottom || inner.top < outer.top;
}).map(one => one.innerText)"""


def by_id(ident: str) -> str:
    return f"document.getElementById({ident!r})"


def button(selector: str, text: str) -> str:
    """The first element with this text."""
    return f"[...document.querySelectorAll({selector!r})].find(one => one.innerText.includes({text!r}))"


def chip(name: str) -> str:
    return button("#containers .chip", name)


def is_in_sight(element: str) -> str:
    """Whether the element's centre is in the window, and nothing covers it."""
    return f"""(one => {{
        const box = one.getBoundingClientRect();
        return one.contains(document.elementFromPoint(box.x + box.width / 2, box.y + box.height / 2));
    }})({element})"""


def search(browser: Browser, words: str) -> None:
    """Replace the text of the search field."""
    browser.click(by_id("search"))
    browser.run(f"{by_id('search')}.select()")
    browser.type(words)
