//! The pages of a bbolt database. Numbers are little-endian.
//!
//! ```text
//! page     id u64 | kind u16 | elements u16 | further pages u32 | elements of 16 bytes | keys and values
//! meta     magic u32 | version u32 | page size u32 | flags u32 | root u64 | sequence u64 | free list u64 |
//!          page count u64 | transaction u64 | FNV-1a u64                              (in pages 0 and 1)
//! leaf     is a bucket u32 | offset from the element u32 | key length u32 | value length u32
//! branch   offset from the element u32 | key length u32 | child page u64
//! bucket   root u64 | sequence u64 | a leaf page, if the root is 0
//! ```
//!
//! Only meta pages have a checksum. The reader visits each byte at most once, whatever the file contains.

use std::io::{self, Read, Seek, SeekFrom, Write};

use bytes::{Buf as _, BufMut as _};

use super::refused;
use crate::error::StorageError;

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
const BRANCH: u16 = 1;
const LEAF: u16 = 2;
const META: u16 = 4;
/// Size of a page's header, of an element, and of a bucket's header.
const UNIT: usize = 16;
const DEPTH_MAX: usize = 64;
const NODE_BYTES_MAX: u64 = 256 << 20;
const PAGE_BYTES: usize = 4096;
/// A leaf of one page would be half empty with values of 2 KiB, and etcd's quota counts the file.
const LEAF_BYTES: usize = 8 * PAGE_BYTES;

type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> Result<(), StorageError> + 'a;

struct Meta {
    page_bytes: u64,
    root: u64,
    page_count: u64,
    transaction: u64,
}

fn fnv(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3))
}

fn read_at(file: &mut (impl Read + Seek), offset: u64, buffer: &mut [u8]) -> io::Result<()> {
    file.seek(SeekFrom::Start(offset))?;
    file.read_exact(buffer)
}

/// The page size is that of the writing system, and the first meta page may be damaged. So this tries all sizes.
fn meta_candidates(file: &mut (impl Read + Seek)) -> impl Iterator<Item = (u64, [u8; 64])> {
    [0].into_iter().chain((9..=20).map(|power| 1 << power)).filter_map(|offset| {
        let mut bytes = [0; 64];
        read_at(file, offset + UNIT as u64, &mut bytes).ok()?;
        bytes.starts_with(&MAGIC.to_le_bytes()).then_some((offset, bytes))
    })
}

/// Returns whether a file has the magic number of a bbolt database.
pub fn is_database(mut file: impl Read + Seek) -> bool {
    meta_candidates(&mut file).next().is_some()
}

fn decode_meta((offset, bytes): (u64, [u8; 64])) -> Option<Meta> {
    let mut rest = &bytes[4..];
    let [version, page_bytes, _] = [(); 3].map(|()| u64::from(rest.get_u32_le()));
    let [root, _, _, page_count, transaction, checksum] = [(); 6].map(|()| rest.get_u64_le());
    let is_placed = page_bytes >= 512 && (offset == 0 || offset == page_bytes);
    (version == u64::from(VERSION) && is_placed && checksum == fnv(&bytes[..56])).then_some(Meta {
        page_bytes,
        root,
        page_count,
        transaction,
    })
}

fn damaged(what: &str, page: u64) -> StorageError {
    refused(format!("{what}, take another snapshot page={page}"))
}

pub struct Reader<R> {
    file: R,
    meta: Meta,
    is_visited: Vec<bool>,
    /// Whether the other meta page, which may have been the newer one, is damaged.
    pub has_one_meta: bool,
}

impl<R: Read + Seek> Reader<R> {
    pub fn open(mut file: R) -> Result<Self, StorageError> {
        let mut metas = Vec::from_iter(meta_candidates(&mut file).filter_map(decode_meta));
        // A value can look like the meta page of a larger page size.
        let page_bytes = metas.first().map(|meta| meta.page_bytes);
        metas.retain(|meta| Some(meta.page_bytes) == page_bytes);
        let has_one_meta = metas.len() == 1;
        let meta = metas.into_iter().rev().max_by_key(|meta| meta.transaction);
        let meta = meta.ok_or_else(|| damaged("both meta pages are damaged", 0))?;
        let present = file.seek(SeekFrom::End(0)).map_err(refused)? / meta.page_bytes;
        if meta.page_count > present {
            return Err(damaged("file is cut short", present));
        }
        Ok(Self { file, is_visited: vec![false; meta.page_count as usize], meta, has_one_meta })
    }

    /// Visits the name and the value of each bucket.
    pub fn buckets(&mut self, visit: &mut Visit<'_>) -> Result<(), StorageError> {
        self.rows(&u128::from(self.meta.root).to_le_bytes(), visit)
    }

    /// Visits the rows of the bucket with this value, in order.
    pub fn rows(&mut self, bucket: &[u8], visit: &mut Visit<'_>) -> Result<(), StorageError> {
        let (mut header, inline) =
            bucket.split_at_checked(UNIT).ok_or_else(|| damaged("bucket is invalid", self.meta.root))?;
        let (id, page) = match header.get_u64_le() {
            0 => (self.meta.root, inline.to_vec()),
            id => (id, self.page(id)?),
        };
        self.walk(id, &page, 0, &mut Vec::new(), visit)
    }

    fn page(&mut self, id: u64) -> Result<Vec<u8>, StorageError> {
        let Meta { page_bytes, page_count, .. } = self.meta;
        if !(2..page_count).contains(&id) {
            return Err(damaged("page is out of range", id));
        }
        let mut page = vec![0; page_bytes as usize];
        read_at(&mut self.file, id * page_bytes, &mut page).map_err(refused)?;
        let count = 1 + u64::from((&page[12..]).get_u32_le());
        if (&page[..]).get_u64_le() != id || id + count > page_count || count > NODE_BYTES_MAX / page_bytes {
            return Err(damaged("header of a page is invalid", id));
        }
        if self.is_visited[id as usize..][..count as usize]
            .iter_mut()
            .any(|seen| std::mem::replace(seen, true))
        {
            return Err(damaged("page is used twice", id));
        }
        page.resize((count * page_bytes) as usize, 0);
        self.file.read_exact(&mut page[page_bytes as usize..]).map_err(refused)?;
        Ok(page)
    }

    fn walk(
        &mut self,
        id: u64,
        page: &[u8],
        depth: usize,
        last: &mut Vec<u8>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        let outside = || damaged("element lies outside its place", id);
        let mut header = page.get(8..UNIT).ok_or_else(outside)?;
        let kind = header.get_u16_le();
        let count = usize::from(header.get_u16_le());
        if !matches!(kind, BRANCH | LEAF) || depth > DEPTH_MAX || (count == 0 && kind == BRANCH) {
            return Err(damaged("page is not a part of a tree", id));
        }
        // Keys and values follow the elements without gaps. This also detects a changed count or length.
        let mut used = UNIT * (1 + count);
        for at in (UNIT..used).step_by(UNIT) {
            let mut element = page.get(at..at + UNIT).ok_or_else(outside)?;
            element.advance(if kind == LEAF { 4 } else { 0 });
            let [offset, key_bytes] = [(); 2].map(|()| element.get_u32_le() as usize);
            let bytes = key_bytes + if kind == LEAF { element.get_u32_le() as usize } else { 0 };
            let (key, value) = page
                .get(used..used + bytes)
                .filter(|_| at + offset == used)
                .ok_or_else(outside)?
                .split_at(key_bytes);
            used += bytes;
            if key <= &last[..] {
                return Err(damaged("keys are out of order", id));
            }
            if kind == LEAF {
                key.clone_into(last);
                visit(key, value)?;
            } else {
                let child = element.get_u64_le();
                let page = self.page(child)?;
                self.walk(child, &page, depth + 1, last, visit)?;
            }
        }
        Ok(())
    }
}

/// The keys and values that wait for their page. In a branch, the value is the child page.
#[derive(Default)]
struct Level {
    lengths: Vec<(usize, usize)>,
    bytes: Vec<u8>,
}

/// Writes a database in one pass, with one node of each level in memory. It has no free list, which etcd rebuilds.
pub struct Writer<W> {
    out: W,
    page_count: u64,
    /// The levels of the current tree, leaves first.
    levels: Vec<Level>,
    buckets: Vec<(&'static str, u64)>,
    is_root: bool,
}

impl<W: Write> Writer<W> {
    pub fn new(mut out: W) -> io::Result<Self> {
        out.write_all(&[0; 2 * PAGE_BYTES])?;
        Ok(Self { out, page_count: 2, levels: vec![Level::default()], buckets: Vec::new(), is_root: false })
    }

    /// Adds a row to the current bucket. Keys must ascend.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.push(0, key, value)
    }

    fn push(&mut self, height: usize, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.levels.resize_with(self.levels.len().max(height + 1), Level::default);
        let Level { lengths, bytes } = &mut self.levels[height];
        lengths.push((key.len(), value.len()));
        bytes.put_slice(key);
        bytes.put_slice(value);
        // bbolt panics when it rebalances a branch with one child.
        let count = lengths.len();
        let (least, bytes_max) = if height == 0 { (1, LEAF_BYTES) } else { (2, PAGE_BYTES) };
        if count >= 2 * least && UNIT * (1 + count) + bytes.len() > bytes_max {
            self.pass_up(height, count - least)
        } else {
            Ok(())
        }
    }

    fn pass_up(&mut self, height: usize, count: usize) -> io::Result<()> {
        let Level { lengths, bytes } = &self.levels[height];
        let first = bytes[..lengths[0].0].to_vec();
        let id = self.write_node(height, count)?;
        self.push(height + 1, &first, &id.to_le_bytes())
    }

    /// Writes the first `count` elements of a level, and returns their page.
    fn write_node(&mut self, height: usize, count: usize) -> io::Result<u64> {
        let Level { lengths, bytes } = &mut self.levels[height];
        let id = self.page_count;
        let mut page = vec![0; UNIT * (1 + count)];
        let mut rest = &bytes[..];
        page.reserve(bytes.len() + PAGE_BYTES);
        for (at, (key_bytes, value_bytes)) in (UNIT..).step_by(UNIT).zip(lengths.drain(..count)) {
            let offset = (page.len() - at) as u32;
            let length = key_bytes as u32;
            page.put(bytes::Buf::take(&mut rest, key_bytes + if height == 0 { value_bytes } else { 0 }));
            let element = match height {
                0 => [self.is_root.into(), offset, length, value_bytes as u32],
                _ => [offset, length, rest.get_u32_le(), rest.get_u32_le()],
            };
            page[at..at + UNIT].copy_from_slice(element.map(u32::to_le_bytes).as_flattened());
        }
        bytes.drain(..bytes.len() - rest.len());
        let pages = page.len().div_ceil(PAGE_BYTES);
        page.resize(pages * PAGE_BYTES, 0);
        put_header(&mut page, id, if height == 0 { LEAF } else { BRANCH }, count as u16, pages as u32 - 1);
        self.page_count += pages as u64;
        self.out.write_all(&page).map(|()| id)
    }

    fn end_tree(&mut self) -> io::Result<u64> {
        let mut height = 0;
        while height + 1 < self.levels.len() {
            self.pass_up(height, self.levels[height].lengths.len())?;
            height += 1;
        }
        let root = self.write_node(height, self.levels[height].lengths.len());
        self.levels.truncate(1);
        root
    }

    /// Makes a bucket of the rows since the last one.
    pub fn end_bucket(&mut self, name: &'static str) -> io::Result<()> {
        self.end_tree().map(|root| self.buckets.push((name, root)))
    }

    /// Returns the meta pages, with which the caller must overwrite the start of the file.
    pub fn finish(mut self) -> io::Result<Vec<u8>> {
        self.is_root = true;
        self.buckets.sort_unstable();
        for (name, root) in std::mem::take(&mut self.buckets) {
            self.put(name.as_bytes(), &u128::from(root).to_le_bytes())?;
        }
        let root = self.end_tree()?;
        let mut pages = vec![0; 2 * PAGE_BYTES];
        for (id, page) in (0..).zip(pages.chunks_mut(PAGE_BYTES)) {
            let mut meta = [MAGIC, VERSION, PAGE_BYTES as u32, 0].map(u32::to_le_bytes).concat();
            meta.extend([root, 0, u64::MAX, self.page_count, id].map(u64::to_le_bytes).as_flattened());
            meta.put_u64_le(fnv(&meta));
            put_header(page, id, META, 0, 0);
            page[UNIT..][..meta.len()].copy_from_slice(&meta);
        }
        self.out.flush().map(|()| pages)
    }
}

fn put_header(mut page: &mut [u8], id: u64, kind: u16, count: u16, further_pages: u32) {
    page.put_u64_le(id);
    page.put_u16_le(kind);
    page.put_u16_le(count);
    page.put_u32_le(further_pages);
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// Long keys make the trees deep.
        #[test]
        fn rows_return_unchanged_from_trees_whose_branches_have_two_children(sizes in vec((1..3000_usize, 0..40_000_usize), 0..80)) {
            let rows = Vec::from_iter((0..).zip(sizes).map(|(byte, (key, value))| (vec![byte; key], vec![byte; value])));
            let mut file = Vec::new();
            let mut bucket = Vec::new();
            let mut found = Vec::new();
            let mut writer = Writer::new(&mut file)?;
            rows.iter().try_for_each(|(key, value)| writer.put(key, value))?;
            writer.end_bucket("rows")?;
            let start = writer.finish()?;
            file[..start.len()].copy_from_slice(&start);
            prop_assert!(file.chunks(PAGE_BYTES).all(|page| page[8..12] != [1, 0, 1, 0]));
            let mut reader = Reader::open(io::Cursor::new(&file))?;
            reader.buckets(&mut |_, value| bucket.write_all(value).map_err(refused))?;
            reader.rows(&bucket, &mut |key, value| {
                found.push((key.to_vec(), value.to_vec()));
                Ok(())
            })?;
            prop_assert!(found == rows && !reader.is_visited[2..].contains(&false));
        }
    }
}
