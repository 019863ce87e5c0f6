//! Packages for other tools than cargo have the version of the workspace.

use super::Finding;
use super::repo::Repo;

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Files, and the text before each version in them.
const PLACES: [(&str, &str); 9] = [
    ("clients/python/pyproject.toml", "\nversion = \""),
    ("clients/typescript/package.json", "\"version\": \""),
    ("clients/typescript/README.md", "kiva-client-"),
    ("packaging/helm/kiva/Chart.yaml", "\nversion: "),
    ("packaging/helm/kiva/Chart.yaml", "\nappVersion: "),
    ("docs/install.md", "\nkiva "),
    ("docs/install.md", "./kiva_"),
    ("docs/install.md", "-xzf kiva-"),
    ("CHANGELOG.md", "\n### "),
];

/// Finds the files that lack the version.
pub(crate) fn check(repo: &Repo) -> Vec<Finding> {
    let finding = |(path, before): (&str, &str)| {
        let expected = format!("{before}{VERSION}");
        let wrong = format!("`{}` is missing", expected.trim());
        let instead = "name the version of the root manifest";
        (!repo.text(path)?.contains(&expected)).then(|| Finding::new(path, 1, wrong, instead))
    };
    PLACES.into_iter().filter_map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chart_with_one_old_version_is_found() {
        let chart = format!("name: kiva\nversion: {VERSION}\nappVersion: 0.1.0\n");
        let found = check(&Repo::of(&[("packaging/helm/kiva/Chart.yaml", &chart)]));
        assert!(matches!(&found[..], [it] if it.wrong.contains("appVersion")), "{found:?}");
    }
}
