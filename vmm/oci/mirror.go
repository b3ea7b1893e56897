package oci

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/google/go-containerregistry/pkg/name"
)

// Mirrors maps the name of a registry, such as docker.io, to another registry with the same images. A mirror is
// HOST or HOST:PORT, optionally with the /PATH below which it has the repositories.
type Mirrors map[string]string

// Validate returns an error for the first entry that has another form.
func (m Mirrors) Validate() error {
	seen := map[string]bool{}
	for _, key := range slices.Sorted(maps.Keys(m)) {
		registry, err := name.NewRegistry(key, name.StrictValidation)
		if err != nil {
			return fmt.Errorf("%q is not the name of a registry, such as docker.io", key)
		}
		if seen[registry.RegistryStr()] {
			return fmt.Errorf("%s has two mirrors", key)
		}
		seen[registry.RegistryStr()] = true

		// Strict validation rejects a first part that is not a host name, which would be a user of Docker Hub.
		_, err = name.NewRepository(m[key]+"/library/app", name.StrictValidation)
		if err != nil || strings.Contains(m[key], "//") || strings.HasSuffix(m[key], "/") {
			return fmt.Errorf("the mirror %q of %s is not HOST[:PORT][/PATH], such as mirror.example.org:5000", m[key], key)
		}
	}
	return nil
}

// Locate returns the reference of an image at the mirror of its registry, or "" if that has no mirror.
func (m Mirrors) Locate(reference string) string {
	ref, err := name.ParseReference(reference)
	if err != nil {
		return "" // Pull reports the error
	}

	separator := ":"
	if _, isDigest := ref.(name.Digest); isDigest {
		separator = "@"
	}
	for key, mirror := range m {
		registry, err := name.NewRegistry(key)
		if err == nil && registry.RegistryStr() == ref.Context().RegistryStr() {
			return mirror + "/" + ref.Context().RepositoryStr() + separator + ref.Identifier()
		}
	}
	return ""
}
