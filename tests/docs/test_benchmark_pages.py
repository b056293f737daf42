"""The published figures are those that `python -m cluster bench --publish` writes."""

from cluster.bench.pages import NOT_MEASURED, PAGE, README, SCALING_GUIDE, headline, read_blocks, scaling_blocks
from cluster.bench.sections import SECTIONS
from tests import ROOT

BLOCKS = read_blocks(ROOT / PAGE)


def test_the_page_has_a_block_for_each_section_and_no_other():
    assert list(BLOCKS) == ["machine", *SECTIONS]


def test_the_readme_has_the_figures_of_the_page():
    assert read_blocks(ROOT / README) == {"headline": headline(BLOCKS)}


def test_the_scaling_guide_has_the_figures_of_the_page():
    assert read_blocks(ROOT / SCALING_GUIDE) == scaling_blocks(BLOCKS)


def test_every_section_was_measured():
    blocks = BLOCKS | read_blocks(ROOT / README) | read_blocks(ROOT / SCALING_GUIDE)

    assert [name for name, text in blocks.items() if NOT_MEASURED in text] == []
