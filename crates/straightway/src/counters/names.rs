//! The HTTP methods and status codes that have separate request counters.

/// The HTTP methods that have separate request counters. Any other method is counted as `other`.
pub const METHODS: [&str; 6] = ["GET", "HEAD", "PUT", "DELETE", "PURGE", "other"];

/// The HTTP status codes that have separate request counters. Any other status is counted as `0`.
pub const STATUSES: [u16; 19] =
    [200, 201, 204, 206, 304, 400, 401, 404, 405, 411, 412, 413, 415, 416, 431, 500, 503, 507, 0];
