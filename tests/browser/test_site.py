"""The manual's site, opened from disk in a real browser."""

import subprocess
from pathlib import Path

import pytest

from browser.browser import Browser

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("site")
    subprocess.run([Path(__file__).parents[2] / "scripts/docs", "--site-dir", directory], check=True)
    return directory


def test_search_finds_a_page_without_a_server(browser: Browser, site: Path) -> None:
    browser.open((site / "index.html").as_uri())
    assert browser.run("[...document.scripts].filter(script => script.src.startsWith('http')).length") == 0
    browser.run("document.querySelector('.md-search__input').focus()")
    browser.do("Input.insertText", text="keepalived")
    browser.wait("document.querySelector('.md-search-result a[href*=\"#a-floating-address\"]')")
    assert browser.console == []


def test_a_copy_button_copies_the_commands_of_one_host(browser: Browser, site: Path) -> None:
    browser.open((site / "getting-started.html").as_uri())
    browser.wait("document.querySelector('[data-clipboard-target]')")
    copied = browser.run("""{
        const texts = [];
        document.execCommand = () => texts.push(document.querySelector('body > textarea').value);
        document.querySelectorAll('[data-clipboard-target]').forEach(button => button.click());
        texts
    }""")
    assert "tulle host add root@192.0.2.7\ntulle host ls" in copied
    assert "tulle project up web" in "\n".join(copied)
    assert not [text for text in copied if "root@h" in text or "Started" in text]


def test_each_menu_fits_a_screen(browser: Browser, site: Path) -> None:
    browser.screen(1440, 900)
    browser.open((site / "index.html").as_uri())
    tabs = browser.run("[...document.querySelectorAll('.md-tabs__link')].map(link => link.href)")
    assert tabs
    for tab in tabs:
        browser.open(tab)
        assert browser.run("document.querySelector('.md-nav--primary').getBoundingClientRect().bottom") < 900
