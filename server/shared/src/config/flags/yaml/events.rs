//! [`Parser`]: a safe interface to libyaml's stream of events.

use std::ffi::CStr;
use std::marker::PhantomData;
use std::mem::MaybeUninit;

use libyaml_rs as sys;

/// One step through a YAML stream.
pub(super) enum Event {
    Scalar {
        anchor: Option<String>,
        /// In full, such as `tag:yaml.org,2002:str`.
        tag: Option<String>,
        text: String,
        /// Whether it has neither quotes nor a block indicator.
        is_plain: bool,
    },
    Alias(String),
    /// The start of a sequence, with its anchor.
    List(Option<String>),
    /// The start of a mapping, with its anchor.
    Map(Option<String>),
    /// The end of a sequence, of a mapping or of the stream.
    End,
}

/// Parses UTF-8, or UTF-16 with a byte order mark.
pub(super) struct Parser<'a> {
    /// Initialized, and owned by this value. It points to itself, so it is neither moved nor borrowed as a
    /// `Box`.
    raw: *mut sys::yaml_parser_t,
    input: PhantomData<&'a [u8]>,
    line: u64,
}

impl<'a> Parser<'a> {
    pub(super) fn new(input: &'a [u8]) -> Self {
        let raw = Box::into_raw(Box::<sys::yaml_parser_t>::new_uninit()).cast();
        // SAFETY: `raw` is writable memory for one parser, and `input` outlives it.
        unsafe {
            let initialized = sys::yaml_parser_initialize(raw);
            assert!(initialized.ok, "libyaml-rs aborts instead of failing to allocate");
            sys::yaml_parser_set_input_string(raw, input.as_ptr(), input.len() as u64);
        }
        Self { raw, input: PhantomData, line: 1 }
    }

    /// The line on which the last event starts, counted from 1.
    pub(super) fn line(&self) -> u64 {
        self.line
    }

    /// The next event. The boundaries of documents are skipped. After an error, only `End` follows.
    pub(super) fn next(&mut self) -> Result<Event, String> {
        loop {
            let mut event = MaybeUninit::<sys::yaml_event_t>::uninit();
            // SAFETY: the parser is initialized. On success it has filled in the event, which is freed once,
            // after its contents have been copied.
            let converted = unsafe {
                if !sys::yaml_parser_parse(self.raw, event.as_mut_ptr()).ok {
                    return Err(self.problem());
                }
                self.line = event.assume_init_ref().start_mark.line + 1;
                let converted = convert(event.assume_init_ref());
                sys::yaml_event_delete(event.as_mut_ptr());
                converted
            };
            if let Some(event) = converted {
                return Ok(event);
            }
        }
    }

    fn problem(&self) -> String {
        // SAFETY: the parser is initialized, and its `problem` is null or a static C string.
        let (parser, problem) = unsafe {
            let parser = &*self.raw;
            (parser, string(parser.problem.cast()).unwrap_or_default())
        };
        if parser.error == sys::YAML_READER_ERROR {
            return format!("byte {}: {problem}; save the file as UTF-8", parser.problem_offset);
        }
        let hint = if problem.contains("cannot start any token") {
            "; indent with spaces, not tabs, and quote a value that starts with @, ` or %"
        } else {
            ""
        };
        format!("line {}: {problem}{hint}", parser.problem_mark.line + 1)
    }
}

impl Drop for Parser<'_> {
    fn drop(&mut self) {
        // SAFETY: the parser is initialized and not used again, and its memory came from `Box::into_raw`.
        unsafe {
            sys::yaml_parser_delete(self.raw);
            drop(Box::from_raw(self.raw.cast::<MaybeUninit<sys::yaml_parser_t>>()));
        }
    }
}

/// Copies an event; `None` for the start of the stream and the boundaries of a document.
///
/// # Safety
/// `event` must have been filled in by `yaml_parser_parse`, and not yet freed.
unsafe fn convert(event: &sys::yaml_event_t) -> Option<Event> {
    // SAFETY: the type selects the member of the union. Anchors and tags are null or C strings, and a
    // scalar's value has `length` bytes.
    unsafe {
        Some(match event.type_ {
            sys::YAML_SCALAR_EVENT => {
                let scalar = event.data.scalar;
                let bytes = std::slice::from_raw_parts(scalar.value, scalar.length as usize);
                Event::Scalar {
                    anchor: string(scalar.anchor),
                    tag: string(scalar.tag),
                    text: String::from_utf8_lossy(bytes).into_owned(),
                    is_plain: scalar.style == sys::YAML_PLAIN_SCALAR_STYLE,
                }
            }
            sys::YAML_ALIAS_EVENT => Event::Alias(string(event.data.alias.anchor).unwrap_or_default()),
            sys::YAML_SEQUENCE_START_EVENT => Event::List(string(event.data.sequence_start.anchor)),
            sys::YAML_MAPPING_START_EVENT => Event::Map(string(event.data.mapping_start.anchor)),
            sys::YAML_STREAM_START_EVENT | sys::YAML_DOCUMENT_START_EVENT | sys::YAML_DOCUMENT_END_EVENT => {
                return None;
            }
            _ => Event::End,
        })
    }
}

/// # Safety
/// `pointer` must be null or point to a C string.
unsafe fn string(pointer: *const u8) -> Option<String> {
    // SAFETY: as the caller guarantees.
    (!pointer.is_null()).then(|| unsafe { CStr::from_ptr(pointer.cast()) }.to_string_lossy().into_owned())
}
