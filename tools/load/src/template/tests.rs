//! Tests of parsing and encoding templates, and of counting their replies.

use clap::ValueEnum;
use rand::SeedableRng;

use super::*;
use crate::filler::Texture;
use crate::workload::Named;

/// The routing key and the request, with a space for each line end.
fn encoded(text: &str) -> [String; 2] {
    let template: Template = text.parse().unwrap();
    let mut values = Values {
        content: &Content::new("p:", "14".parse().unwrap(), "0".parse().unwrap(), Texture::Letters),
        key: 42,
        further_key: &|_| 7,
        random: &mut StdRng::seed_from_u64(1),
        scratch: &mut Vec::new(),
    };
    let (mut key, mut out) = (Vec::new(), Vec::new());
    template.encode_routing_key(&mut values, &mut key);
    template.encode(&key, &mut values, &mut out);
    [key, out].map(|bytes| String::from_utf8(bytes).unwrap().replace("\r\n", " "))
}

#[test]
fn placeholders_and_quotes_are_replaced() {
    for (text, expected) in [
        ("X __key__ __key__ {__same_key__}", "*4 $1 X $14 p:000000000042 $14 p:000000000007 $16 {p:000000000042} "),
        ("X __prefix__a___number__ __rand_5_5____data__", "*3 $1 X $6 p:a_42 $1 5 "),
        (r#"X "a;\x41\"" ''; Y __;"#, "*3 $1 X $4 a;A\" $0  *2 $1 Y $2 __ "),
    ] {
        assert_eq!(encoded(text)[1], expected);
    }
}

#[test]
fn the_first_key_routes() {
    for text in ["ZADD k 1 __key__", "MULTI; GET k; EXEC", "EVAL 'return 1' 1 k", "XREAD COUNT 1 STREAMS k 0"] {
        assert_eq!(encoded(text)[0], "$1 k ", "{text}");
    }
    assert_eq!(encoded("PING")[0], "$14 p:000000000042 ");
}

#[test]
fn bad_templates_are_refused() {
    for text in [";", "GET 'a", "GET __kye__", "GET __rand_2_1__", "MULTI; GET a", "subscribe a", "CLIENT REPLY OFF"] {
        assert!(text.parse::<Template>().is_err(), "{text}");
    }
}

#[test]
fn hits_misses_and_errors_are_found_inside_exec() {
    let template: Template = "MULTI; MGET a b; XADD s * f v; HGETALL h; EXEC".parse().unwrap();
    let inspect = |index, text: &str| {
        let text = text.replace(' ', "\r\n");
        let (reply, _) = reply::parse(text.as_bytes()).unwrap().unwrap();
        let mut hits = Vec::new();
        template.inspect(index, reply, &mut |hit| hits.push(hit)).map(|()| hits).map_err(<[u8]>::to_vec)
    };
    assert_eq!(inspect(3, "+QUEUED "), Ok(vec![]));
    assert_eq!(inspect(4, "*3 *2 $1 x $-1 $3 1-1 *0 "), Ok(vec![true, false, false]));
    assert_eq!(inspect(4, "*3 *0 -WRONGTYPE *0 "), Err(b"WRONGTYPE".to_vec()));
    assert_eq!(inspect(4, "*-1 "), Err(b"aborted".to_vec()));
}

#[test]
fn presets_parse_and_their_ratios_are_percentages() {
    for preset in Named::value_variants().iter().filter_map(|named| presets::Preset::of(*named)) {
        assert_eq!(preset.preload().len(), 1);
        assert_eq!(preset.requests().iter().map(|request| request.ratio).sum::<u32>(), 100);
    }
}
