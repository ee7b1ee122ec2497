//! [`XmlDocument`]: writes the XML of an answer.
use std::fmt::Write;

use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response};

/// The `xmlns` attribute for root elements. Error documents omit it, because botocore would not recognize them otherwise.
pub(crate) const NAMESPACE: &str = r#" xmlns="http://s3.amazonaws.com/doc/2006-03-01/""#;

/// An XML document whose root element is still open.
pub(crate) struct XmlDocument {
    root: &'static str,
    text: String,
}

impl XmlDocument {
    pub(crate) fn new(root: &'static str, attributes: &str) -> Self {
        let text = format!("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<{root}{attributes}>");
        Self { root, text }
    }

    /// Adds an element with other elements in it.
    pub(crate) fn group(&mut self, name: &str, write_children: impl FnOnce(&mut Self)) {
        self.text.extend(["<", name, ">"]);
        write_children(self);
        self.text.extend(["</", name, ">"]);
    }

    /// Adds an element with text.
    pub(crate) fn field(&mut self, name: &str, value: &str) {
        self.group(name, |xml| value.chars().for_each(|character| xml.escape(character)));
    }

    pub(crate) fn into_response(mut self) -> Response<String> {
        self.text.extend(["</", self.root, ">"]);
        let mut response = Response::new(self.text);
        // Do not add a charset, because the AWS Common Runtime requires `Content-Type` to be exactly `application/xml`.
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/xml"));
        response
    }

    fn escape(&mut self, character: char) {
        match character {
            '&' => self.text.push_str("&amp;"),
            '<' => self.text.push_str("&lt;"),
            '>' => self.text.push_str("&gt;"),
            '"' => self.text.push_str("&quot;"),
            // Write control characters as character references, as S3 does. XML 1.0 forbids most of them, which is why clients ask for
            // `encoding-type=url`.
            '\0'..='\x1f' => {
                let _ = write!(self.text, "&#x{:x};", u32::from(character));
            }
            _ => self.text.push(character),
        }
    }
}
