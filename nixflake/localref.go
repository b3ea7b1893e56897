package nixflake

import (
	"net/url"
	"strings"
)

// LocalRef is a flake reference that names a path of this machine.
type LocalRef struct {
	// Scheme is such as "path" or "git+file". It is empty for a bare path, which Nix reads with Git if it can.
	Scheme string
	Path   string
	// Query is the text after the question mark.
	Query string
}

// ParseLocalRef splits a reference without an attribute, and reports whether it is local.
func ParseLocalRef(ref string) (LocalRef, bool) {
	location, query, _ := strings.Cut(ref, "?")
	firstElement, _, _ := strings.Cut(location, "/")
	isBarePath := firstElement == "" || firstElement == "." || firstElement == ".."
	if isBarePath {
		return LocalRef{Path: location, Query: query}, true
	}

	scheme, path, hasScheme := strings.Cut(location, ":")
	hasLocalScheme := scheme == "path" || scheme == "file" || strings.HasSuffix(scheme, "+file")
	if !hasScheme || !hasLocalScheme {
		return LocalRef{}, false
	}
	path = strings.TrimPrefix(path, "//")
	if decoded, err := url.PathUnescape(path); err == nil {
		path = decoded
	}
	return LocalRef{Scheme: scheme, Path: path, Query: query}, true
}

// String returns the reference for Nix. With a scheme, the path must be absolute.
func (r LocalRef) String() string {
	ref := r.Path
	switch escaped := (&url.URL{Path: r.Path}).EscapedPath(); r.Scheme {
	case "":
	case "path":
		ref = "path:" + escaped
	default:
		ref = r.Scheme + "://" + escaped
	}

	if r.Query != "" {
		ref += "?" + r.Query
	}
	return ref
}
