use crate::layout::{chain, sections_len_max, Header, Index, Span, Trailer};
use crate::read::{Defect, SHARE_LEN};
use crate::*;
use anyhow::{ensure, Result};
use holon_simkit::mutate::{mutate, rounds, EDGES};
use holon_simkit::Rng;
use std::io::Read;
use zerocopy::{FromBytes, IntoBytes};

fn random(rng: &mut Rng, len: usize) -> Vec<u8> {
    (0..len).map(|_| rng.byte()).collect()
}

fn save(writer: &mut Writer, data: &[u8]) -> Result<Commit> {
    writer.begin();
    let content = writer.store(data)?;
    writer.section("data", &content)?;
    writer.commit()
}

fn load(file: &File, at: Option<&Commit>) -> Result<Vec<u8>> {
    let reader = Reader::open(file.try_clone()?, at, &|_, _| ())?;
    reader.load(&reader.section("data")?, 4 << 20)
}

fn file_of(bytes: &[u8]) -> Result<File> {
    let file = tempfile::tempfile()?;
    file.write_all_at(bytes, 0)?;
    Ok(file)
}

fn sample() -> Result<Vec<u8>> {
    let (mut file, mut bytes) = (tempfile::tempfile()?, Vec::new());
    save(&mut Writer::create(Box::new(file.try_clone()?))?, &random(&mut Rng::new(1), 5000))?;
    file.read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn defect(file: &File) -> Option<Defect> {
    load(file, None).err()?.downcast().ok()
}

#[test]
fn an_increment_holds_only_the_changed_blocks() -> Result<()> {
    let file = tempfile::tempfile()?;
    let mut writer = Writer::create(Box::new(file.try_clone()?))?;
    let old = random(&mut Rng::new(1), BUFFER_LEN + 5000);
    let mut new = old.clone();
    new[9000] ^= 1;
    new[10 * BLOCK_LEN..20 * BLOCK_LEN].fill(0);
    let (first, second) = (save(&mut writer, &old)?, save(&mut writer, &new)?);
    assert_eq!(second.len - first.len, 4 * BLOCK, "data, section, index and trailer");
    assert!(load(&file, Some(&first))? == old && load(&file, None)? == new);
    assert!(load(&file, Some(&Commit { len: first.len, ..second })).is_err());
    Ok(())
}

#[test]
fn repeating_a_range_equals_adding_it_again() -> Result<()> {
    let mut writer = Writer::create(Box::new(tempfile::tempfile()?))?;
    let mut data = random(&mut Rng::new(1), 8 * BLOCK_LEN);
    data[3 * BLOCK_LEN..5 * BLOCK_LEN].fill(0);
    let mut whole = writer.store(&data)?;
    writer.add(&mut whole, 9 * BLOCK, &data)?;
    let earlier = Vec::from_iter(whole.extents());
    for (start, end) in (0..=8).flat_map(|end| (0..end).map(move |it| (it * BLOCK, end * BLOCK))) {
        let (mut added, mut repeated) = (Content::default(), Content::default());
        writer.add(&mut added, start, &data[start as usize..end as usize])?;
        repeated.repeat(&earlier, start, end - start)?;
        assert_eq!(added, repeated);
    }
    for last in [7, 16] {
        assert!(Content::default().repeat(&earlier, last * BLOCK, 2 * BLOCK).is_err());
    }
    Ok(())
}

#[test]
fn every_share_of_a_large_file_is_verified() -> Result<()> {
    let (file, mut data) = (tempfile::tempfile()?, vec![1; SHARE_LEN + BUFFER_LEN]);
    // Long runs of new blocks alternate with a repeated one.
    for (index, block) in (0u32..).zip(data.chunks_mut(BLOCK_LEN)).filter(|it| it.0 % 300 != 0) {
        block[..4].copy_from_slice(&index.to_le_bytes());
    }
    save(&mut Writer::create(Box::new(file.try_clone()?))?, &data)?;
    let reader = Reader::open(file.try_clone()?, None, &|_, _| ())?;
    assert!(reader.load(&reader.section("data")?, data.len())? == data);
    file.write_all_at(&[2], SHARE_LEN as u64 + 100)?;
    assert_eq!(defect(&file), Some(Defect::Damaged));
    Ok(())
}

#[test]
fn the_hashes_are_those_of_the_previous_release() {
    use xxhash_rust::xxh3::{xxh3_128, xxh3_128_with_secret};
    let bytes = random(&mut Rng::new(1), 2 * BLOCK_LEN);
    let (header, _) = Header::read_from_prefix(&bytes).expect("long enough");
    for part in (0..=bytes.len()).map(|start| &bytes[start..]) {
        assert_eq!(header.hash(part), xxh3_128_with_secret(part, &header.secret));
    }
    assert_eq!(chain(1, 2), xxh3_128([1u128, 2].map(u128::to_le_bytes).as_flattened()));
}

#[test]
fn a_buffer_of_new_blocks_reaches_the_sink_without_a_copy() -> Result<()> {
    struct Taker(File);
    impl Sink for Taker {
        fn write_at(&mut self, position: u64, bytes: &[u8]) -> Result<()> {
            Ok(self.0.write_all_at(bytes, position)?)
        }
        fn write_buffer(&mut self, position: u64, buffer: &mut Buffer) -> Result<()> {
            self.write_at(position, &std::mem::take(buffer))
        }
        fn sync(&mut self) -> Result<()> {
            Ok(())
        }
    }
    let file = tempfile::tempfile()?;
    let mut writer = Writer::create(Box::new(Taker(file.try_clone()?)))?;
    let mut data = random(&mut Rng::new(1), 3 * BUFFER_LEN + 5000);
    data[BUFFER_LEN + BLOCK_LEN..][..BLOCK_LEN].fill(0);
    let (mut content, mut taken) = (Content::default(), Vec::new());
    writer.store(b"this is still buffered")?;
    for (offset, part) in (0..).step_by(BUFFER_LEN).zip(data.chunks(BUFFER_LEN)) {
        let mut buffer = Buffer::default();
        buffer.assign(part);
        writer.add_buffer(&mut content, offset, &mut buffer)?;
        taken.push(buffer.is_empty());
    }
    writer.section("data", &content)?;
    writer.commit()?;
    assert_eq!(taken, [true, false, true, false]);
    assert!(load(&file, None)? == data);
    Ok(())
}

#[test]
fn a_full_disk_leaves_the_previous_checkpoint() -> Result<()> {
    struct Disk(File, u64);
    impl Sink for Disk {
        fn write_at(&mut self, position: u64, bytes: &[u8]) -> Result<()> {
            let fits = bytes.len().min((self.1 - position) as usize);
            self.0.write_all_at(&bytes[..fits], position)?;
            ensure!(fits == bytes.len(), "full");
            Ok(())
        }
        fn sync(&mut self) -> Result<()> {
            Ok(())
        }
    }
    for size in (5 * BLOCK..9 * BLOCK).step_by(1024) {
        let file = tempfile::tempfile()?;
        let mut writer = Writer::create(Box::new(Disk(file.try_clone()?, size)))?;
        let first = save(&mut writer, b"old")?;
        assert!(save(&mut writer, b"new").is_err() && writer.is_broken());
        assert_eq!(load(&file, Some(&first))?, b"old");
    }
    Ok(())
}

#[test]
fn each_defect_is_named() -> Result<()> {
    let good = sample()?;
    let flipped = |at: usize| file_of(&[&good[..at], &[good[at] ^ 2], &good[at + 1..]].concat());
    assert_eq!(defect(&flipped(0)?), Some(Defect::Foreign));
    assert_eq!(defect(&flipped(16)?), Some(Defect::Newer(3)));
    assert_eq!(defect(&flipped(5000)?), Some(Defect::Damaged));
    assert_eq!(defect(&flipped(good.len() - BLOCK_LEN + 30)?), Some(Defect::Oversized));
    for len in (512..good.len() as u64).step_by(512).chain([1 << 40]) {
        let file = file_of(&good)?;
        file.set_len(len)?;
        assert_eq!(defect(&file), Some(Defect::Incomplete), "{len} bytes");
    }
    Ok(())
}

/// Corrects the digest, as somebody who edits a file on purpose would.
fn reseal(bytes: &mut [u8]) {
    let (body, last) = bytes.split_at_mut(bytes.len() - BLOCK_LEN);
    let (header, _) = Header::read_from_prefix(body).expect("a block");
    let (trailer, _) = Trailer::read_from_prefix(last).expect("a block");
    let digest = body.chunks(BLOCK_LEN).map(|it| header.hash(it)).fold(0, chain).into();
    Trailer { digest, ..trailer }.write_to_prefix(last).expect("a block");
}

/// Increments scatter the pages of a process over a file that is several times its size.
#[test]
fn a_node_accepts_the_list_of_all_pages_that_it_has_room_for() -> Result<()> {
    const MEMORY: u64 = 500 << 30;
    const SAMPLE: u64 = 1000;
    let mut content = Content::default();
    for index in 0..SAMPLE {
        content.push(index * 1000, 4 * MEMORY / BLOCK - index, 1)?;
        content.push(index * 1000 + 1, content::ZEROS, 1)?;
    }
    let len = serde_json::to_vec(&content)?.len() as u64 * (MEMORY / BLOCK / SAMPLE);
    assert!((sections_len_max(0)..sections_len_max(MEMORY)).contains(&len), "{len} bytes");
    Ok(())
}

/// The sample, with a further section that claims this length.
fn with_section_of(len: u64) -> Result<Reader> {
    let mut bytes = sample()?;
    let (body, last) = bytes.split_last_chunk_mut::<BLOCK_LEN>().expect("a trailer");
    let (_, block) = body.split_last_chunk_mut::<BLOCK_LEN>().expect("an index");
    let (trailer, _) = Trailer::read_from_prefix(last).expect("a block");
    let mut index: Index = serde_json::from_slice(&block[..trailer.index_len.get() as usize])?;
    index.insert("pages".into(), Span { block: 1, len, tree: None });
    let json = serde_json::to_vec(&index)?;
    block[..json.len()].copy_from_slice(&json);
    let index_len = (json.len() as u64).into();
    Trailer { index_len, ..trailer }.write_to_prefix(last).expect("a block");
    reseal(&mut bytes);
    Reader::open(file_of(&bytes)?, None, &|_, _| ())
}

#[test]
fn long_sections_are_verified_anywhere_and_parsed_where_they_fit() -> Result<()> {
    let (long, too_long) = (with_section_of(257 << 20)?, with_section_of(1 << 50)?);
    long.section::<Content>("data")?;
    let error = too_long.section::<Content>("data").expect_err("no node has that much memory");
    assert!(error.to_string().contains("this node's memory allows"), "{error}");
    Ok(())
}

#[test]
fn fuzzed_files_are_refused_or_read_within_bounds() -> Result<()> {
    let (good, mut accepted) = (sample()?, 0);
    for seed in 0..rounds(2000) {
        let (mut rng, mut bytes) = (Rng::new(seed), good.clone());
        let block = &mut bytes[rng.index(good.len() / BLOCK_LEN) * BLOCK_LEN..][..BLOCK_LEN];
        let mut changed = block.to_vec();
        mutate(&mut changed, &mut rng);
        changed.resize(BLOCK_LEN, 0);
        block.copy_from_slice(&changed);
        assert_eq!(load(&file_of(&bytes)?, None).is_ok(), bytes == good, "seed {seed}");
        reseal(&mut bytes);
        accepted += u64::from(bytes != good && load(&file_of(&bytes)?, None).is_ok());
    }
    assert!(accepted > 0, "no edited file got past the digest");
    Ok(())
}

#[test]
fn fuzzed_extents_are_refused_or_read_within_bounds() -> Result<()> {
    let (reader, mut accepted) = (Reader::open(file_of(&sample()?)?, None, &|_, _| ())?, 0);
    for seed in 0..rounds(20_000) {
        let mut rng = Rng::new(seed);
        let mut number = || if rng.one_in(4) { rng.pick(&EDGES) } else { rng.below(4) };
        let runs = [(); 2].map(|()| [number(), number(), number()]);
        let json = serde_json::json!({ "len": rng.pick(&EDGES), "runs": runs });
        let Ok(content) = serde_json::from_value::<Content>(json) else { continue };
        let read = reader.read(&content, &mut |offset, bytes| {
            assert!(offset + bytes.len() as u64 <= content.len(), "seed {seed}");
            Ok(())
        });
        accepted += u64::from(read.is_ok());
    }
    assert!(accepted > 0);
    Ok(())
}

fn lines(count: usize) -> Vec<String> {
    (0..count).map(|it| format!("entry {it} has the same long description as all others")).collect()
}

#[test]
fn a_section_in_pieces_grows_by_its_changes_and_is_read_whole() -> Result<()> {
    let (file, mut lines, mut all) = (tempfile::tempfile()?, lines(20_000), Vec::new());
    let mut writer = Writer::with_format(Box::new(file.try_clone()?), Format::Pieces)?;
    for round in 0..12 {
        match round % 3 {
            0 => lines.insert(round * 1000, "new".into()),
            1 => drop(lines.remove(round * 1000)),
            _ => lines[round * 1000].push('!'),
        }
        let before = writer.len();
        writer.begin();
        writer.section("lines", &lines)?;
        assert_eq!(writer.draft()?.section::<Vec<String>>("lines")?, lines);
        all.push((writer.commit()?, lines.clone()));
        let added = writer.len() - before;
        assert!(round == 0 || added <= 8 * BLOCK, "{added} bytes in round {round}");
    }
    for (commit, lines) in all {
        let reader = Reader::open(file.try_clone()?, Some(&commit), &|_, _| ())?;
        assert_eq!(reader.section::<Vec<String>>("lines")?, lines);
    }
    Ok(())
}

#[test]
fn a_file_for_older_releases_has_no_pieces() -> Result<()> {
    let (mut file, mut bytes, lines) = (tempfile::tempfile()?, Vec::new(), lines(1000));
    let mut writer = Writer::create(Box::new(file.try_clone()?))?;
    writer.section("lines", &lines).and_then(|()| writer.commit())?;
    file.read_to_end(&mut bytes)?;
    let json = serde_json::to_vec(&lines)?;
    let index = format!(r#"{{"lines":{{"block":1,"len":{}}}}}"#, json.len());
    assert_eq!(bytes[16..20], 1_u32.to_le_bytes());
    assert!(bytes[BLOCK_LEN..].starts_with(&json));
    assert!(bytes[bytes.len() - 2 * BLOCK_LEN..].starts_with(index.as_bytes()));
    Ok(())
}

/// Every later release has to read these bytes in this way.
#[test]
fn the_layout_of_a_tree_is_fixed() -> Result<()> {
    let file = file_of(&[&[b'b'; 16][..], &[b'a'; 384]].concat())?;
    let list = b"\x10\0\0\0\0\0\0\0\x80\x01\0\0\0\0\0\0\0\0\0\0\x10\0\0\0";
    file.write_all_at(list, 400)?;
    file.write_all_at(b"\x90\x01\0\0\0\0\0\0\x18\0\0\0", BLOCK)?;
    let span = serde_json::from_str(r#"{"block":1,"len":400,"tree":[2,12]}"#)?;
    assert_eq!(pieces::load(&file, 2 * BLOCK, span)?, [&[b'a'; 384][..], &[b'b'; 16]].concat());
    Ok(())
}

#[test]
fn fuzzed_trees_are_refused_or_read_within_bounds() -> Result<()> {
    let mut accepted = 0;
    for seed in 0..rounds(5000) {
        let mut rng = Rng::new(seed);
        let mut number =
            |usual: &[u64]| if rng.one_in(6) { rng.pick(&EDGES) } else { rng.pick(usual) };
        // Each piece may lead to the list itself.
        let piece = pieces::Piece {
            position: number(&[0, 12, 384]).into(),
            len: (number(&[12, 384, 768]) as u32).into(),
        };
        let tree = Some((number(&[1, 2, 8]) as u8, number(&[12, 24, 384])));
        let span = Span { block: number(&[0, 1]), len: number(&[12, 384, 768]) % (1 << 20), tree };
        let file = file_of(&piece.as_bytes().repeat(1024))?;
        let Ok(bytes) = pieces::load(&file, 12 << 10, span) else { continue };
        assert_eq!(bytes.len() as u64, span.len, "seed {seed}");
        accepted += 1;
    }
    assert!(accepted > 0);
    Ok(())
}

#[test]
fn a_draft_lacks_a_repeated_section_that_its_checkpoint_has() -> Result<()> {
    let file = tempfile::tempfile()?;
    let mut writer = Writer::create(Box::new(file.try_clone()?))?;
    writer.section("steady", &7)?;
    writer.commit()?;
    writer.begin();
    assert!(writer.repeat_section("steady"));
    assert_eq!(writer.draft()?.optional_section::<u32>("steady")?, None);
    writer.commit()?;
    assert_eq!(Reader::open(file, None, &|_, _| ())?.section::<u32>("steady")?, 7);
    Ok(())
}

#[test]
fn a_draft_has_the_sections_and_images_of_its_checkpoint() -> Result<()> {
    let mut writer = Writer::create(Box::new(tempfile::tempfile()?))?;
    let block = random(&mut Rng::new(1), BLOCK_LEN);
    for round in 0..3_u8 {
        // It has blocks that are new, repeated, from an earlier round, zeros and incomplete.
        let image = [&block[..], &[0; BLOCK_LEN], &block, &[round; 5000]].concat();
        writer.begin();
        let content = writer.store_image(&image)?;
        writer.section("image", &content)?;
        writer.section("constant", &7)?;
        let draft = writer.draft()?;
        let content = draft.unchecked_section("image")?.expect("it differs in each round");
        assert_eq!(draft.load(&content, 1 << 20)?, image);
        assert_eq!(draft.section::<u32>("constant")?, 7);
        assert_eq!(draft.unchecked_section("constant")?, (round < 2).then_some(7));
        // The first attempt fails, so nothing of it counts as checked.
        if round != 0 {
            writer.commit()?;
        }
    }
    Ok(())
}
