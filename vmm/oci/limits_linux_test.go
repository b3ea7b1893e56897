package oci

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/klauspost/compress/zstd"

	"github.com/blixard/blixard/vmm/testtier"
)

// saved describes an archive of 'docker save' whose images all have one layer, repeated.
type saved struct {
	layer []byte
	// stored is the file of the layer; nil: the layer itself.
	stored                []byte
	images, layers, names int
	// config has further fields of the configuration, each with a comma.
	config string
}

func (s saved) archive(t *testing.T) []byte {
	list := func(count int, element string) string {
		return "[" + strings.Repeat(element+",", max(count, 1)-1) + element + "]"
	}
	diffID := fmt.Sprintf(`"sha256:%x"`, sha256.Sum256(s.layer))
	config := `{` + s.config + `"rootfs":{"diff_ids":` + list(s.layers, diffID) + `}}`
	manifest := list(s.images, `{"Config":"c","RepoTags":`+list(s.names, `"a"`)+`,"Layers":`+list(s.layers, `"l"`)+`}`)
	if s.stored == nil {
		s.stored = s.layer
	}
	return layerOf(t, file{name: "manifest.json", data: manifest}, file{name: "c", data: config}, file{name: "l", data: string(s.stored)})
}

func numberedFiles(count int, prefix string) (files []file) {
	for i := range count {
		files = append(files, file{name: fmt.Sprint(prefix, i)})
	}
	return files
}

func compress(content []byte) []byte {
	encoder, _ := zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest)) // the option is valid
	return encoder.EncodeAll(content, nil)
}

// load does the work of a server for 'blixard load'.
func load(t *testing.T, archive []byte) error {
	limits := Limits{Bytes: 128 << 20, Files: 200_000}
	images, err := Import(t.Context(), bytes.NewReader(archive), createFile(t), limits)
	for _, image := range images {
		if err := image.Write(t.Context(), createFile(t), limits); err != nil {
			return err
		}
	}
	return err
}

func TestArchivesUnderCaps(t *testing.T) {
	const cpuSeconds = 20
	small := layerOf(t, file{name: "a", data: "text"})
	zeroBomb := func() []byte { return bytes.Repeat(compress(make([]byte, 1<<20)), 10_000) }
	withFiles := func(t *testing.T, files ...[]file) []byte {
		return saved{layer: layerOf(t, slices.Concat(files...)...)}.archive(t)
	}

	for name, c := range map[string]struct {
		archive func(*testing.T) []byte
		refusal string
		isFast  bool
	}{
		"1,000 layers": {archive: saved{layer: small, layers: 1000}.archive},
		"50 images":    {archive: saved{layer: small, images: 50, layers: 20, names: 10}.archive},
		"a long history": {archive: func(t *testing.T) []byte {
			return saved{layer: small, config: `"history":[` + strings.Repeat(`{"created_by":"RUN make"},`, 10_000) + `{}],`}.archive(t)
		}},
		"100,000 files": {archive: func(t *testing.T) []byte { return withFiles(t, numberedFiles(100_000, "usr/")) }},
		"a repeated opaque whiteout": {archive: func(t *testing.T) []byte {
			return withFiles(t, numberedFiles(40_000, "d/"), slices.Repeat([]file{{name: "d/" + opaque}}, 40_000))
		}},

		"50,000 layers":   {archive: saved{layer: small, layers: 50_000}.archive, refusal: "more than 2048 layers", isFast: true},
		"50,000 images":   {archive: saved{layer: small, images: 50_000}.archive, refusal: "more than 256 images"},
		"500,000 names":   {archive: saved{layer: small, names: 500_000}.archive, refusal: "more than 1000 names"},
		"a huge manifest": {archive: saved{layer: small, names: 5_000_000}.archive, refusal: `"manifest.json" has`},
		"a huge configuration in each image": {refusal: "manifests and configurations", archive: func(t *testing.T) []byte {
			return saved{layer: small, images: 256, config: `"history":[` + strings.Repeat(`{},`, 300_000) + `{}],`}.archive(t)
		}},
		"too many members": {refusal: "more than 10000 files", archive: func(t *testing.T) []byte { return layerOf(t, numberedFiles(30_000, "")...) }},
		"members with huge names": {refusal: "more than 4095 bytes", archive: func(t *testing.T) []byte {
			return layerOf(t, numberedFiles(10, strings.Repeat("x", 1_000_000))...)
		}},
		"a bomb as the archive": {refusal: "unpacks to more than", archive: func(*testing.T) []byte { return zeroBomb() }},
		"a bomb as a layer":     {refusal: "unpack to more than", archive: func(t *testing.T) []byte { return saved{stored: zeroBomb()}.archive(t) }},
		"a large layer that unpacks to nothing": {refusal: "its layers have more than", archive: func(t *testing.T) []byte {
			const emptySkippableFrame = "\x50\x2a\x4d\x18\x00\x00\x00\x00"
			return saved{stored: bytes.Repeat([]byte(emptySkippableFrame), 1<<20), layers: 2000}.archive(t)
		}},
		"too many files": {refusal: "too many files", archive: func(t *testing.T) []byte {
			return saved{layer: layerOf(t, numberedFiles(1000, "")...), layers: 250}.archive(t)
		}},
		"files behind long links": {refusal: "too many files", archive: func(t *testing.T) []byte {
			link := file{name: "l", link: strings.Repeat("d/../", 200)}
			return withFiles(t, []file{link}, numberedFiles(30_000, strings.Repeat("l/", maxLinks)))
		}},
	} {
		t.Run(name, func(t *testing.T) {
			if !c.isFast {
				testtier.SkipUnlessSlow(t)
			}
			if !testtier.RunsUnderCaps(t, cpuSeconds) {
				return
			}

			err := load(t, c.archive(t))
			if c.refusal == "" && err != nil {
				t.Error(err)
			}
			if c.refusal != "" && (!errors.Is(err, ErrLimit) || !strings.Contains(err.Error(), c.refusal)) {
				t.Errorf("got %.300v, want %q", err, c.refusal)
			}
		})
	}
}
