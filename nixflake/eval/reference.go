package eval

import (
	"fmt"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/blixard/blixard/nixflake"
)

// resolve returns a local reference with a real and absolute path. As in Nix, a bare path may also name the flake.nix or a
// directory below the flake.
func resolve(ref nixflake.LocalRef) (nixflake.LocalRef, error) {
	if filepath.Base(ref.Path) == "flake.nix" && ref.Scheme == "" {
		ref.Path = filepath.Dir(ref.Path)
	}
	ref, err := withRealPath(ref)
	if err != nil {
		return ref, &Error{
			What: fmt.Sprintf("the flake %s is not on this machine: %v", ref.Path, err),
			Next: "check the path; 'blixard vm update NAME --flake REF' gives a VM another flake",
		}
	}
	if ref.Scheme != "" || strings.Contains("&"+ref.Query, "&dir=") {
		return ref, nil
	}

	dir := findAbove(ref.Path, "flake.nix", ".git")
	if dir == "" || !exists(filepath.Join(dir, "flake.nix")) {
		return ref, &Error{What: ref.Path + " has no flake.nix", Next: "name the directory of the flake"}
	}
	ref.Path = dir
	return ref, nil
}

// withRealPath returns a reference whose path is absolute and has no link. After an error, the path may have links.
func withRealPath(ref nixflake.LocalRef) (nixflake.LocalRef, error) {
	absolute, err := filepath.Abs(ref.Path)
	if err != nil {
		return ref, err
	}
	ref.Path = absolute

	real, err := filepath.EvalSymlinks(absolute)
	if err != nil {
		return ref, err
	}
	ref.Path = real
	return ref, nil
}

// withScheme returns the URL that Nix derives from a real path. Blixard does not leave that to Nix, because Lix
// accepts only some characters in a bare path, and does not report the directory that it has found in a repository.
func withScheme(ref nixflake.LocalRef) nixflake.LocalRef {
	if ref.Scheme != "" {
		return ref
	}
	root := findAbove(ref.Path, ".git")
	if root == "" {
		ref.Scheme = "path"
		return ref
	}

	query := parseQuery(ref.Query)
	if root != ref.Path {
		query.Set("dir", path.Join(strings.TrimPrefix(ref.Path, root+"/"), query.Get("dir")))
	}
	if exists(filepath.Join(root, ".git", "shallow")) {
		query.Set("shallow", "1")
	}
	return nixflake.LocalRef{Scheme: "git+file", Path: root, Query: strings.ReplaceAll(query.Encode(), "+", "%20")}
}

// dirOf returns the directory of a flake in the source that its URL names.
func dirOf(flakeURL string) string {
	_, query, _ := strings.Cut(flakeURL, "?")
	return path.Clean(parseQuery(query).Get("dir"))
}

// parseQuery is url.ParseQuery with the rules of Nix, which reads a plus sign as itself and drops a malformed parameter.
func parseQuery(query string) url.Values {
	values, _ := url.ParseQuery(strings.NewReplacer("+", "%2B", ";", "%3B").Replace(query))
	return values
}

// findAbove returns dir or its nearest parent with one of the names, or "". As in Nix, the root does not count.
func findAbove(dir string, names ...string) string {
	for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if slices.ContainsFunc(names, func(name string) bool { return exists(filepath.Join(dir, name)) }) {
			return dir
		}
	}
	return ""
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}
