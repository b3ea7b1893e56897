package oci

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"fmt"
)

// EmptyArchive returns an archive for [Open] with one image that has no name and no files. Each call returns the same bytes.
func EmptyArchive() []byte {
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	add := func(name string, content []byte) { // a buffer can't fail
		_ = w.WriteHeader(&tar.Header{Name: name, Size: int64(len(content))})
		_, _ = w.Write(content)
	}

	const config = `{"os": "linux", "architecture": %q, "rootfs": {"type": "layers", "diff_ids": ["sha256:%x"]}}`
	layer := make([]byte, 1024) // only the end mark
	add("layer.tar", layer)
	add("config.json", fmt.Appendf(nil, config, Architecture, sha256.Sum256(layer)))
	add("manifest.json", []byte(`[{"Config": "config.json", "Layers": ["layer.tar"]}]`))
	_ = w.Close()
	return archive.Bytes()
}
