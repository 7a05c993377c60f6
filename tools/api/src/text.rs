//! Decodes configuration files, whichever editor has written them.

const UTF8_MARK: &[u8] = &[0xef, 0xbb, 0xbf];

/// The number of a line, and why it cannot be decoded.
pub type Undecodable = (usize, &'static str);

/// Decodes UTF-8, or UTF-16 with a byte order mark, which Windows saves as "Unicode". Line endings
/// become line feeds.
pub fn decode(bytes: &[u8]) -> Result<String, Undecodable> {
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => wide(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => wide(rest, u16::from_be_bytes)?,
        _ => narrow(bytes.strip_prefix(UTF8_MARK).unwrap_or(bytes))?,
    };
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

/// The number of the line that has the byte at `offset`.
pub fn line_at(bytes: &[u8], offset: usize) -> usize {
    1 + bytes.iter().take(offset).filter(|byte| **byte == b'\n').count()
}

fn narrow(bytes: &[u8]) -> Result<String, Undecodable> {
    std::str::from_utf8(bytes).map(String::from).map_err(|error| {
        (line_at(bytes, error.valid_up_to()), "invalid UTF-8: save the file as UTF-8")
    })
}

fn wide(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, Undecodable> {
    let units: Vec<u16> = bytes.chunks_exact(2).map(|pair| unit([pair[0], pair[1]])).collect();
    String::from_utf16(&units)
        .map_err(|_| (1, "the file is neither UTF-8 nor UTF-16: save it as UTF-8"))
}
