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

/// The smallest and the largest page size of a file that is read.
const PAGE_BYTES_MIN: u64 = 512;
const PAGE_BYTES_MAX: u64 = 1 << 20;
/// Number of meta pages, which are the first pages of the file.
const META_PAGES: u64 = 2;
/// Size of a meta page's fields, including the checksum at their end.
const META_BYTES: usize = 64;
/// Page of the free list in a file that has none.
const NO_FREE_LIST: u64 = u64::MAX;
const FNV_OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x100_0000_01b3;

type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> Result<(), StorageError> + 'a;

struct Meta {
    page_bytes: u64,
    root: u64,
    page_count: u64,
    transaction: u64,
}

struct PageHeader {
    id: u64,
    kind: u16,
    elements: u16,
    further_pages: u32,
}

impl PageHeader {
    /// Reads the start of `page`, which must have at least [`UNIT`] bytes.
    fn read(mut page: &[u8]) -> Self {
        Self {
            id: page.get_u64_le(),
            kind: page.get_u16_le(),
            elements: page.get_u16_le(),
            further_pages: page.get_u32_le(),
        }
    }

    fn write(&self, mut page: &mut [u8]) {
        page.put_u64_le(self.id);
        page.put_u16_le(self.kind);
        page.put_u16_le(self.elements);
        page.put_u32_le(self.further_pages);
    }
}

/// Returns the value of a bucket with this root page, and the sequence 0.
fn bucket_value(root: u64) -> [u8; UNIT] {
    u128::from(root).to_le_bytes()
}

fn fnv(bytes: &[u8]) -> u64 {
    bytes.iter().fold(FNV_OFFSET_BASIS, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(FNV_PRIME))
}

fn read_at(file: &mut (impl Read + Seek), offset: u64, buffer: &mut [u8]) -> io::Result<()> {
    file.seek(SeekFrom::Start(offset))?;
    file.read_exact(buffer)
}

/// Returns the offset and the fields of each page that may be a meta page. The page size is that of the writing system,
/// and the first meta page may be damaged. So this tries all sizes.
fn meta_candidates(file: &mut (impl Read + Seek)) -> impl Iterator<Item = (u64, [u8; META_BYTES])> {
    let page_sizes = (PAGE_BYTES_MIN.ilog2()..=PAGE_BYTES_MAX.ilog2()).map(|power| 1 << power);
    let offsets = std::iter::once(0).chain(page_sizes);
    offsets.filter_map(|offset| {
        let mut bytes = [0; META_BYTES];
        read_at(file, offset + UNIT as u64, &mut bytes).ok()?;
        bytes.starts_with(&MAGIC.to_le_bytes()).then_some((offset, bytes))
    })
}

/// Returns whether a file has the magic number of a bbolt database.
pub fn is_database(mut file: impl Read + Seek) -> bool {
    meta_candidates(&mut file).next().is_some()
}

/// Decodes a candidate; `None` if its version, its checksum, or its offset for its page size is wrong.
fn decode_meta((offset, bytes): (u64, [u8; META_BYTES])) -> Option<Meta> {
    let (checked, mut checksum) = bytes.split_at(META_BYTES - size_of::<u64>());
    let mut fields = checked;
    let _magic = fields.get_u32_le();
    let version = fields.get_u32_le();
    let page_bytes = u64::from(fields.get_u32_le());
    let _flags = fields.get_u32_le();
    let root = fields.get_u64_le();
    let _sequence = fields.get_u64_le();
    let _free_list = fields.get_u64_le();
    let page_count = fields.get_u64_le();
    let transaction = fields.get_u64_le();

    let is_placed = page_bytes >= PAGE_BYTES_MIN && (offset == 0 || offset == page_bytes);
    let is_valid = version == VERSION && is_placed && checksum.get_u64_le() == fnv(checked);
    is_valid.then_some(Meta { page_bytes, root, page_count, transaction })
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
    /// Selects the valid meta page with the newest transaction, and checks that the file has all of its pages.
    pub fn open(mut file: R) -> Result<Self, StorageError> {
        let mut metas = Vec::from_iter(meta_candidates(&mut file).filter_map(decode_meta));
        // A stored value can look like the meta page of a larger page size, so the first valid candidate sets the size.
        let page_bytes = metas.first().map(|meta| meta.page_bytes);
        metas.retain(|meta| Some(meta.page_bytes) == page_bytes);
        let has_one_meta = metas.len() == 1;

        let meta = metas.into_iter().rev().max_by_key(|meta| meta.transaction);
        let meta = meta.ok_or_else(|| damaged("both meta pages are damaged", 0))?;

        let pages_in_file = file.seek(SeekFrom::End(0)).map_err(refused)? / meta.page_bytes;
        if meta.page_count > pages_in_file {
            return Err(damaged("file is cut short", pages_in_file));
        }
        Ok(Self { file, is_visited: vec![false; meta.page_count as usize], meta, has_one_meta })
    }

    /// Visits the name and the value of each bucket.
    pub fn buckets(&mut self, visit: &mut Visit<'_>) -> Result<(), StorageError> {
        self.rows(&bucket_value(self.meta.root), visit)
    }

    /// Visits the rows of the bucket with this value, in order.
    pub fn rows(&mut self, bucket: &[u8], visit: &mut Visit<'_>) -> Result<(), StorageError> {
        let (mut header, inline) =
            bucket.split_at_checked(UNIT).ok_or_else(|| damaged("bucket is invalid", self.meta.root))?;
        let root = header.get_u64_le();
        let depth = 0;
        let mut last_key = Vec::new();

        // A small bucket has its only leaf inside its value. That leaf has no page id, so errors name the file's root.
        if root == 0 {
            return self.walk(self.meta.root, inline, depth, &mut last_key, visit);
        }

        let page = self.page(root)?;
        self.walk(root, &page, depth, &mut last_key, visit)
    }

    /// Reads a page, together with its further pages.
    fn page(&mut self, id: u64) -> Result<Vec<u8>, StorageError> {
        let Meta { page_bytes, page_count, .. } = self.meta;
        if !(META_PAGES..page_count).contains(&id) {
            return Err(damaged("page is out of range", id));
        }

        let mut page = vec![0; page_bytes as usize];
        read_at(&mut self.file, id * page_bytes, &mut page).map_err(refused)?;
        let header = PageHeader::read(&page);
        let count = 1 + u64::from(header.further_pages);
        if header.id != id || id + count > page_count || count > NODE_BYTES_MAX / page_bytes {
            return Err(damaged("header of a page is invalid", id));
        }

        let is_visited = &mut self.is_visited[id as usize..][..count as usize];
        if is_visited.contains(&true) {
            return Err(damaged("page is used twice", id));
        }
        is_visited.fill(true);

        page.resize((count * page_bytes) as usize, 0);
        self.file.read_exact(&mut page[page_bytes as usize..]).map_err(refused)?;
        Ok(page)
    }

    /// Visits the rows below `page`. `last` is the key of the previous row, and `id` names the page in errors.
    fn walk(
        &mut self,
        id: u64,
        page: &[u8],
        depth: usize,
        last: &mut Vec<u8>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        let outside = || damaged("element lies outside its place", id);
        let header = PageHeader::read(page.get(..UNIT).ok_or_else(outside)?);
        let count = usize::from(header.elements);
        let is_leaf = header.kind == LEAF;
        let is_branch = header.kind == BRANCH && count > 0;
        if !(is_leaf || is_branch) || depth > DEPTH_MAX {
            return Err(damaged("page is not a part of a tree", id));
        }

        // The header and each element take one `UNIT`. An element's offset counts from the element itself.
        // Keys and values follow the elements without gaps. This also detects a changed count or length.
        let mut used = UNIT * (1 + count);
        for at in (UNIT..used).step_by(UNIT) {
            let mut element = page.get(at..at + UNIT).ok_or_else(outside)?;
            if is_leaf {
                let _is_bucket = element.get_u32_le();
            }
            let offset = element.get_u32_le() as usize;
            let key_bytes = element.get_u32_le() as usize;
            let value_bytes = if is_leaf { element.get_u32_le() as usize } else { 0 };

            if at + offset != used {
                return Err(outside());
            }
            let row = page.get(used..used + key_bytes + value_bytes).ok_or_else(outside)?;
            let (key, value) = row.split_at(key_bytes);
            used += row.len();
            if key <= &last[..] {
                return Err(damaged("keys are out of order", id));
            }

            if is_leaf {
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
    lengths: Vec<Lengths>,
    bytes: Vec<u8>,
}

struct Lengths {
    key_bytes: usize,
    value_bytes: usize,
}

/// Writes a database in one pass, with one node of each level in memory. It has no free list, which etcd rebuilds.
pub struct Writer<W> {
    out: W,
    page_count: u64,
    /// The levels of the current tree, leaves first.
    levels: Vec<Level>,
    buckets: Vec<(&'static str, u64)>,
    /// Whether the current tree is the root, whose rows are buckets.
    is_root: bool,
}

impl<W: Write> Writer<W> {
    pub fn new(mut out: W) -> io::Result<Self> {
        out.write_all(&[0; META_PAGES as usize * PAGE_BYTES])?;
        Ok(Self {
            out,
            page_count: META_PAGES,
            levels: vec![Level::default()],
            buckets: Vec::new(),
            is_root: false,
        })
    }

    /// Adds a row to the current bucket. Keys must ascend.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.push(0, key, value)
    }

    /// Adds an entry to the level at `height`, where 0 is the leaves. Writes a node of that level once it is full.
    fn push(&mut self, height: usize, key: &[u8], value: &[u8]) -> io::Result<()> {
        if self.levels.len() <= height {
            self.levels.resize_with(height + 1, Level::default);
        }
        let Level { lengths, bytes } = &mut self.levels[height];
        lengths.push(Lengths { key_bytes: key.len(), value_bytes: value.len() });
        bytes.put_slice(key);
        bytes.put_slice(value);

        let is_leaf = height == 0;
        // bbolt panics when it rebalances a branch with one child.
        let entries_min = if is_leaf { 1 } else { 2 };
        let bytes_max = if is_leaf { LEAF_BYTES } else { PAGE_BYTES };

        let entries = lengths.len();
        let page_bytes = UNIT * (1 + entries) + bytes.len();
        let can_split = entries >= 2 * entries_min;
        if can_split && page_bytes > bytes_max {
            self.pass_up(height, entries - entries_min)?;
        }
        Ok(())
    }

    /// Writes the first `count` elements of a level, and adds their page to the level above.
    fn pass_up(&mut self, height: usize, count: usize) -> io::Result<()> {
        let Level { lengths, bytes } = &self.levels[height];
        let first = bytes[..lengths[0].key_bytes].to_vec();
        let id = self.write_node(height, count)?;
        self.push(height + 1, &first, &id.to_le_bytes())
    }

    /// Removes the first `count` entries from a level, writes them as one node, and returns the id of its page.
    fn write_node(&mut self, height: usize, count: usize) -> io::Result<u64> {
        let Level { lengths, bytes } = &mut self.levels[height];
        let is_leaf = height == 0;
        // The header and each element take one `UNIT`. Keys and values are appended after them.
        let mut page = vec![0; UNIT * (1 + count)];
        page.reserve(bytes.len() + PAGE_BYTES);

        let mut rest = &bytes[..];
        for (position, Lengths { key_bytes, value_bytes }) in lengths.drain(..count).enumerate() {
            let (key, after_key) = rest.split_at(key_bytes);
            let (value, after_value) = after_key.split_at(value_bytes);
            rest = after_value;

            let at = UNIT * (1 + position);
            let offset = (page.len() - at) as u32;
            let mut element = &mut page[at..at + UNIT];
            if is_leaf {
                let is_bucket = self.is_root;
                element.put_u32_le(is_bucket.into());
                element.put_u32_le(offset);
                element.put_u32_le(key_bytes as u32);
                element.put_u32_le(value_bytes as u32);
                page.put_slice(key);
                page.put_slice(value);
            } else {
                element.put_u32_le(offset);
                element.put_u32_le(key_bytes as u32);
                // The value of a branch's entry is the id of its child page.
                element.put_slice(value);
                page.put_slice(key);
            }
        }
        bytes.drain(..bytes.len() - rest.len());

        let id = self.page_count;
        let pages = page.len().div_ceil(PAGE_BYTES);
        let kind = if is_leaf { LEAF } else { BRANCH };
        page.resize(pages * PAGE_BYTES, 0);
        PageHeader { id, kind, elements: count as u16, further_pages: pages as u32 - 1 }.write(&mut page);

        self.page_count += pages as u64;
        self.out.write_all(&page)?;
        Ok(id)
    }

    /// Writes all waiting elements, and returns the root page of their tree.
    fn end_tree(&mut self) -> io::Result<u64> {
        // Each level below the top becomes a node, which adds an element to the level above. The top is the root.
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
        let root = self.end_tree()?;
        self.buckets.push((name, root));
        Ok(())
    }

    /// Returns the meta pages, with which the caller must overwrite the start of the file.
    pub fn finish(mut self) -> io::Result<Vec<u8>> {
        self.is_root = true;
        self.buckets.sort_unstable();
        for (name, root) in std::mem::take(&mut self.buckets) {
            self.put(name.as_bytes(), &bucket_value(root))?;
        }
        let root = self.end_tree()?;

        let mut pages = vec![0; META_PAGES as usize * PAGE_BYTES];
        for (id, page) in (0..).zip(pages.chunks_mut(PAGE_BYTES)) {
            let meta =
                Meta { page_bytes: PAGE_BYTES as u64, root, page_count: self.page_count, transaction: id };
            PageHeader { id, kind: META, elements: 0, further_pages: 0 }.write(page);
            page[UNIT..][..META_BYTES].copy_from_slice(&encode_meta(&meta));
        }

        self.out.flush()?;
        Ok(pages)
    }
}

fn encode_meta(meta: &Meta) -> Vec<u8> {
    const FLAGS: u32 = 0;

    let mut bytes = Vec::with_capacity(META_BYTES);
    bytes.put_u32_le(MAGIC);
    bytes.put_u32_le(VERSION);
    bytes.put_u32_le(meta.page_bytes as u32);
    bytes.put_u32_le(FLAGS);
    bytes.put_slice(&bucket_value(meta.root));
    bytes.put_u64_le(NO_FREE_LIST);
    bytes.put_u64_le(meta.page_count);
    bytes.put_u64_le(meta.transaction);
    bytes.put_u64_le(fnv(&bytes));
    bytes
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
