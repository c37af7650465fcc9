"""The languages of a search by words, as in `quiver import`. The server would take a misspelled one for a language without a stemmer."""

from collections.abc import Sequence

ENGLISH, NONE = "english", "none"
LANGUAGES_MAX = 8
UNSPACED = {"burmese", "chinese", "japanese", "khmer", "lao", "thai"}
NAMES = dict(
    entry.split(":")
    for entry in """
        af:afrikaans ar:arabic az:azerbaijani be:belarusian bg:bulgarian bn:bengali ca:catalan cs:czech da:danish de:german el:greek
        en:english es:spanish et:estonian eu:basque fa:persian fi:finnish fr:french he:hebrew hi:hindi hr:croatian hu:hungarian hy:armenian
        id:indonesian it:italian ja:japanese kk:kazakh km:khmer ko:korean lo:lao lt:lithuanian lv:latvian my:burmese ne:nepali nl:dutch
        no:norwegian pl:polish pt:portuguese ro:romanian ru:russian sk:slovak sl:slovene sv:swedish ta:tamil tg:tajik th:thai tl:tagalog
        tr:turkish uk:ukrainian ur:urdu vi:vietnamese zh:chinese
    """.split()
)


def names(languages: str | Sequence[str]) -> list[str]:
    """Replaces codes by names."""
    given = (one.strip().lower() for one in (languages.split(",") if isinstance(languages, str) else languages))
    return [NAMES.get(one, one) for one in given]


def parse(languages: str | Sequence[str] | None) -> list[str]:
    parsed = names(languages or [])
    for name in parsed:
        if name != NONE and name not in NAMES.values():
            raise ValueError(f"The language {name!r} is unknown. Give a name such as 'german', a code such as 'de', or 'none'.")
    if len(parsed) > LANGUAGES_MAX:
        raise ValueError(f"A collection can have at most {LANGUAGES_MAX} languages.")
    return parsed
