//! HdrHistogram's interval log, format 1.3, with latencies in nanoseconds.
//!
//! ```text
//! #[Histogram log format version 1.3]
//! #[Run: 5f0c2a91d3e47b68]                  a merged log has one for each run
//! #[StartTime: 1790000000.000 (seconds since epoch)]
//! #[BaseTime: 1790000000.000 (seconds since epoch)]
//! "StartTimestamp","Interval_Length","Interval_Max","Interval_Compressed_Histogram"
//! 0.000,1.000,2.114,HISTFAAA…               all operations; this line begins each second
//! Tag=read,0.000,1.000,2.114,HISTFAAA…
//! Tag=HICCUP,0.000,1.000,0.310,HISTFAAA…
//! #[Errors: 3]                              of that second, if there were any
//! #[Warning: …]                             a reason to doubt the whole log
//! #[End: 3 histograms]
//! ```
//!
//! Other tools take `Run`, `Errors`, `Warning` and `End` for comments.
//!
//! Invariant: every interval begins at a whole second of the wall clock, so that the logs of several generators add up
//! exactly. Only a complete log has the last line.

pub(crate) mod reader;
pub(crate) mod writer;

/// The tag of the machine's stalls. No operation has it, because their names are in lower case.
const HICCUP_TAG: &str = "HICCUP";
/// The heads of the columns, which end the header.
const LEGEND: &str = r#""StartTimestamp","Interval_Length","Interval_Max","Interval_Compressed_Histogram""#;
