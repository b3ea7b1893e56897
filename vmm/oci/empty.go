package oci

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// EmptyArchive returns an archive for [Import] with one image that has no name and no files. Each call returns the same bytes.
func EmptyArchive() []byte { return ProgramArchive(nil) }

// ProgramArchive is EmptyArchive for an image with some executable files, by their absolute paths.
func ProgramArchive(files map[string][]byte) []byte {
	// A buffer can't fail.
	add := func(w *tar.Writer, name string, mode int64, content []byte) {
		_ = w.WriteHeader(&tar.Header{Name: name, Mode: mode, Size: int64(len(content))})
		_, _ = w.Write(content)
	}

	var layer bytes.Buffer
	w := tar.NewWriter(&layer)
	for _, name := range slices.Sorted(maps.Keys(files)) {
		add(w, strings.TrimPrefix(name, "/"), 0o755, files[name])
	}
	_ = w.Close()

	const config = `{"os": "linux", "architecture": %q, "rootfs": {"type": "layers", "diff_ids": ["sha256:%x"]}}`
	var archive bytes.Buffer
	w = tar.NewWriter(&archive)
	add(w, "layer.tar", 0, layer.Bytes())
	add(w, "config.json", 0, fmt.Appendf(nil, config, Architecture, sha256.Sum256(layer.Bytes())))
	add(w, "manifest.json", 0, []byte(`[{"Config": "config.json", "Layers": ["layer.tar"]}]`))
	_ = w.Close()
	return archive.Bytes()
}
