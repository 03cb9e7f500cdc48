//! Any bytes as one of the small files that a node reads, and as a client's context: never a panic. Checksums are repaired
//! first, else nothing would get past them.
#![no_main]

use annulus::config::{Config, Environment, Sources, text_file};
use annulus::node_meta::inventory;
use annulus_cluster::control_plane::users::UserTable;
use annulus_cluster::data_plane::token::Token;
use annulus_engine::format::sealed_run::{FooterRef, TRAILER_BYTES, Trailer};
use annulus_engine::snapshot::Manifest;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let _ = (UserTable::decode(data), Token::decode(data, 7), annulus_engine::check_watermark(data));
    if let Ok(text) = text_file::decode(data) {
        check_text(&text);
    }
    check_run(data);
});

fn check_text(text: &str) {
    if let Ok(sources) = Sources::parse("annulus.toml", text) {
        let _ = Config::build(&sources, &Environment { affinity: vec![0, 1], cpu_quota: None, memory_bytes: 1 << 32 });
    }
    let crc = |text: &str| crc32fast::hash(text.as_bytes());
    let lines = ["inventory 1 of start 1"].into_iter().chain(text.lines());
    let _ =
        inventory::count_files(lines.map(|line| format!("{:08x} {line}\n", crc(line))).collect::<String>().as_bytes());
    let body = format!("annulus snapshot {text}\n");
    let _ = Manifest::parse(format!("{body}crc {:08x}\n", crc(&body)).as_bytes());
}

/// The first bytes are the fields of a trailer, and the rest its footer.
fn check_run(data: &[u8]) {
    let Some((fields, footer)) = data.split_at_checked(TRAILER_BYTES) else { return };
    let crc = crc32fast::hash(&fields[12..]).to_le_bytes();
    let block = [&[0; 4096 - TRAILER_BYTES], &fields[..8], &crc, &fields[12..]].concat();
    let offset = u64::from(u16::from_le_bytes([data[8], data[9]])) * 4096;
    if let Ok(mut trailer) = Trailer::decode(&block, offset) {
        trailer.footer_crc = crc32fast::hash(footer.get(..trailer.footer_bytes() as usize).unwrap_or_default());
        let _ = FooterRef::check(footer, &trailer).map(|footer| footer.iter().count());
    }
}
