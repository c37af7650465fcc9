//! Finds the characters that glyphs and strings stand for.

use std::collections::HashMap;

use hayro_interpret::font::Glyph;
use hayro_interpret::hayro_cmap::{BfString, CMap, CMapName, CidFamily, load_embedded};
use hayro_interpret::hayro_syntax::Pdf;
use hayro_interpret::hayro_syntax::object::{self, Array, Dict, Name, Object};
use unicode_normalization::UnicodeNormalization;

pub(super) struct Unicode<'a> {
    pdf: &'a Pdf,
    /// The composite fonts by their names. They are listed when the library first fails to map a glyph.
    composite: Option<HashMap<String, Option<Collection>>>,
}

impl<'a> Unicode<'a> {
    pub(super) fn new(pdf: &'a Pdf) -> Unicode<'a> {
        Unicode { pdf, composite: None }
    }

    pub(super) fn of(&mut self, glyph: &Glyph) -> Option<String> {
        let text = match glyph.as_unicode().or_else(|| self.guess(glyph))? {
            BfString::Char(c) => c.to_string(),
            BfString::String(text) => text,
        };
        if text.contains(['\u{fffd}', '\u{ffff}', '\0']) {
            return None;
        }
        // Ligatures and other typographic forms become plain letters, but ½ and ³ would become other numbers.
        let is_kept =
            |c: char| c.is_numeric() && !('０'..='９').contains(&c) || "⁺⁻ⁿ".contains(c) || combining(c).is_some();
        Some(if text.is_ascii() || text.contains(is_kept) { text } else { text.nfkc().collect() })
    }

    fn guess(&mut self, glyph: &Glyph) -> Option<BfString> {
        let (code, pdf) = (glyph.char_code(), self.pdf);
        let name = if let Glyph::Outline(glyph) = glyph {
            glyph.font_data().and_then(|font| font.postscript_name)
        } else {
            None
        };
        if let Some(collection) =
            name.and_then(|name| self.composite.get_or_insert_with(|| composite_fonts(pdf)).get(&name))
        {
            return collection.as_ref()?.lookup(code);
        }
        // TeX's bitmap fonts have no glyph names, but agree with Latin-1 except for their ligatures and punctuation.
        let special = match u8::try_from(code).ok().filter(|_| matches!(glyph, Glyph::Type3(_)))? {
            code @ (11..=15 | 27..=31) => ["ff", "fi", "fl", "ffi", "ffl"][usize::from(code % 16 - 11)],
            16..=18 => "\"",
            21 | 22 => "–",
            136 => "•",
            255 => "ß",
            code @ (32..=126 | 169 | 174 | 176 | 192..) => return Some(BfString::Char(code.into())),
            _ => return None,
        };
        Some(BfString::String(special.to_owned()))
    }
}

/// Maps the codes of a font with one of Adobe's Chinese, Japanese or Korean character collections.
struct Collection {
    encoding: CMap,
    characters: CMap,
}

impl Collection {
    fn of(font: &Dict) -> Option<Collection> {
        let info: Dict = font.get::<Array>("DescendantFonts")?.iter::<Dict>().next()?.get("CIDSystemInfo")?;
        let family = CidFamily::from_registry_ordering(b"Adobe", info.get::<object::String>("Ordering")?.as_bytes());
        let load = |name: CMapName| CMap::parse(load_embedded(name)?, load_embedded);
        let (characters, name) = (load(family.ucs2_cmap()?)?, font.get::<Name>("Encoding")?);
        let encoding =
            if name.starts_with(b"Identity") { CMap::identity_h() } else { load(CMapName::from_bytes(&name))? };
        Some(Collection { encoding, characters })
    }

    fn lookup(&self, code: u32) -> Option<BfString> {
        self.characters.lookup_bf_string((1..=4).find_map(|bytes| self.encoding.lookup_cid_code(code, bytes))?)
    }
}

fn composite_fonts(pdf: &Pdf) -> HashMap<String, Option<Collection>> {
    let fonts =
        pdf.objects().into_iter().filter_map(Object::into_dict).filter(|font| font.contains_key("DescendantFonts"));
    let named = |font: Dict| {
        Some((font.get::<Name>("BaseFont")?.as_str().rsplit('+').next()?.to_owned(), Collection::of(&font)))
    };
    fonts.filter_map(named).collect()
}

/// The combining form of an accent that is drawn as a glyph of its own.
pub(super) fn combining(accent: char) -> Option<char> {
    let forms = "\u{300}\u{301}\u{302}\u{303}\u{304}\u{306}\u{307}\u{308}\u{30a}\u{30b}\u{30c}\u{327}\u{328}";
    forms.chars().nth("`´ˆ˜¯˘˙¨˚˝ˇ¸˛".chars().position(|other| other == accent)?)
}

/// Decodes a string that is not drawn with a font. It has a byte order mark, or is in PDFDocEncoding.
pub(super) fn text_string(string: &object::String) -> String {
    const FROM_128: &str = "•†‡…—–ƒ⁄‹›−‰„“”‘’‚™ﬁﬂŁŒŠŸŽıłœšž €";
    let bytes = string.as_bytes();
    let character =
        |byte: &u8| byte.checked_sub(128).and_then(|at| FROM_128.chars().nth(at.into())).unwrap_or((*byte).into());
    match encoding_rs::Encoding::for_bom(bytes) {
        Some((encoding, _)) => encoding.decode(bytes).0.into_owned(),
        None => bytes.iter().map(character).collect(),
    }
}
