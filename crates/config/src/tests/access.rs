//! The keys that restrict access.

use crate::EXAMPLE;

#[test]
fn a_restriction_that_would_have_no_effect_is_refused() {
    for (extra, expected) in [
        ("transport.insecure = true\naccess.local_accounts = 'root'", "cannot be enforced"),
        ("service.job.metadata = false", "needs a `user`"),
        ("service.job = { metadata = false, user = 'root' }", "needs a `user`"),
        ("people.ann = { role = 'admin', lifetime = '1h' }", "requires `aws` or `oidc`"),
        ("service.web.sources = ['srv/web']", "an absolute directory"),
        ("service.web.sources = []", "must not be empty"),
        ("store.headers = [{ url = 'http://files.example/', file = '/h' }]", "must be https"),
        ("store.headers = [{ url = 'https://files.example', file = '/h' }]", "with a path"),
    ] {
        let files = [EXAMPLE, extra].map(|text| ("file".to_owned(), text.to_owned()));
        let problems = crate::parse("files", &files).expect_err(extra);
        assert!(problems.iter().any(|problem| problem.text.contains(expected)), "{problems:?}");
    }
}
