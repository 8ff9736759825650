//! Lists long files and functions, which may have more than one job.

use super::Source;
use proc_macro2::Span;
use syn::spanned::Spanned;
use syn::visit::{self, Visit};

const FILE_LINES: usize = 800;
const LINES: usize = 70;
/// The limit for test functions, which are often tables of cases.
const TEST_LINES: usize = 120;

pub(super) fn list(source: &Source, long: &mut Vec<String>) {
    let lines = source.text.lines().count();
    if lines > FILE_LINES {
        long.push(format!("{}: {lines} lines", source.path.display()));
    }
    // The compiler reports syntax errors.
    if let Ok(file) = syn::parse_file(&source.text) {
        Lengths { source, long }.visit_file(&file);
    }
}

struct Lengths<'a> {
    source: &'a Source,
    long: &'a mut Vec<String>,
}

impl Lengths<'_> {
    fn measure(&mut self, name: &syn::Ident, span: Span) {
        let lines = span.end().line - span.start().line + 1;
        let path = self.source.path.to_string_lossy();
        let test = path.contains("tests/") || path.ends_with("tests.rs");
        let most = if test { TEST_LINES } else { LINES };
        if lines > most {
            let (path, line) = (self.source.path.display(), span.start().line);
            self.long
                .push(format!("{path}:{line}: fn {name} has {lines} lines"));
        }
    }
}

impl<'ast> Visit<'ast> for Lengths<'_> {
    fn visit_item_fn(&mut self, function: &'ast syn::ItemFn) {
        self.measure(
            &function.sig.ident,
            function
                .sig
                .span()
                .join(function.block.span())
                .unwrap_or(function.span()),
        );
        visit::visit_item_fn(self, function);
    }

    fn visit_impl_item_fn(&mut self, function: &'ast syn::ImplItemFn) {
        self.measure(
            &function.sig.ident,
            function
                .sig
                .span()
                .join(function.block.span())
                .unwrap_or(function.span()),
        );
        visit::visit_impl_item_fn(self, function);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_function_is_reported() {
        let body = "    call();\n".repeat(70);
        let source = Source {
            path: "a.rs".into(),
            text: format!("fn long() {{\n{body}}}\nfn short() {{}}\n"),
        };
        let mut long = Vec::new();
        list(&source, &mut long);
        assert_eq!(long, ["a.rs:1: fn long has 72 lines"]);
    }
}
