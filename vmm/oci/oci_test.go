package oci

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"github.com/erofs/go-erofs"
	"github.com/klauspost/compress/zstd"

	"github.com/blixard/blixard/vmm/testtier"
)

// file is an entry of a layer. A name that ends in "/" is a directory, and link is the target of a
// link.
type file struct {
	name, data, link string
	kind             byte
	xattr            string
}

func layerOf(t *testing.T, files ...file) []byte {
	t.Helper()
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for _, f := range files {
		h := &tar.Header{Name: f.name, Linkname: f.link, Typeflag: f.kind, Mode: 0o755, Size: int64(len(f.data)), Format: tar.FormatPAX}
		switch {
		case f.kind != 0:
		case strings.HasSuffix(f.name, "/"):
			h.Typeflag = tar.TypeDir
		case f.link != "":
			h.Typeflag = tar.TypeSymlink
		default:
			h.Typeflag = tar.TypeReg
		}
		if f.xattr != "" {
			h.PAXRecords = map[string]string{"SCHILY.xattr.security.capability": f.xattr}
		}
		if err := w.WriteHeader(h); err != nil {
			t.Fatal(err)
		}
		if _, err := io.WriteString(w, f.data); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

// imageOf returns an image with the given layers.
func imageOf(t *testing.T, layers ...[]byte) v1.Image {
	t.Helper()
	img, err := mutate.Config(empty.Image, v1.Config{Entrypoint: []string{"/app"}, Cmd: []string{"serve"}, Env: []string{"A=1=2"}, User: "www", Volumes: map[string]struct{}{"/b": {}, "/a": {}}})
	if err != nil {
		t.Fatal(err)
	}
	c, err := img.ConfigFile()
	if err != nil {
		t.Fatal(err)
	}
	c = c.DeepCopy()
	c.Architecture = "amd64"
	c.OS = "linux"
	if img, err = mutate.ConfigFile(img, c); err != nil {
		t.Fatal(err)
	}
	for _, b := range layers {
		l, err := tarball.LayerFromOpener(func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(b)), nil })
		if err != nil {
			t.Fatal(err)
		}
		if img, err = mutate.AppendLayers(img, l); err != nil {
			t.Fatal(err)
		}
	}
	return img
}

// archiveOf returns an image in the format of 'docker save'.
func archiveOf(t *testing.T, img v1.Image) []byte {
	t.Helper()
	tag, err := name.NewTag("me/app:1")
	if err != nil {
		t.Fatal(err)
	}
	var b bytes.Buffer
	if err := tarball.Write(tag, img, &b); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func createFile(t *testing.T) *os.File {
	t.Helper()
	f, err := os.Create(filepath.Join(t.TempDir(), "file"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	return f
}

func openBytes(t *testing.T, b []byte) (*Image, error) {
	images, err := Import(t.Context(), bytes.NewReader(b), createFile(t), DefaultLimits)
	if err != nil {
		return nil, err
	}
	return images[0], nil
}

// convertImage writes an image, and returns the bytes.
func convertImage(t *testing.T, i *Image, limits Limits) ([]byte, error) {
	t.Helper()
	f := createFile(t)
	if err := i.Write(t.Context(), f, limits); err != nil {
		return nil, err
	}
	return os.ReadFile(f.Name())
}

// listFiles returns the paths of a file system, with the data of files and the targets of links.
func listFiles(t *testing.T, image []byte) (all []string) {
	t.Helper()
	img, err := erofs.Open(bytes.NewReader(image))
	if err != nil {
		t.Fatal(err)
	}
	err = fs.WalkDir(img, ".", func(p string, d fs.DirEntry, err error) error {
		switch {
		case err != nil || p == ".":
			return err
		case d.IsDir():
			p += "/"
		case d.Type() == fs.ModeSymlink:
			target, err := img.(fs.ReadLinkFS).ReadLink(p)
			if err != nil {
				return err
			}
			p += " -> " + target
		default:
			b, err := fs.ReadFile(img, p)
			if err != nil {
				return err
			}
			p += " " + string(b)
		}
		all = append(all, p)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

func TestLayersAreMerged(t *testing.T) {
	img := imageOf(t,
		layerOf(t, file{name: "./usr/lib/"}, file{name: "lib", link: "usr/lib"}, file{name: "usr/lib/a", data: "1"}, file{name: "hard", link: "usr/lib/a", kind: tar.TypeLink},
			file{name: "gone", data: "x"}, file{name: "old/"}, file{name: "old/x", data: "x"}, file{name: "old/sub/x", data: "x"}, file{name: "dev/null", kind: tar.TypeChar}, file{name: "out", link: "../../etc/passwd"}),
		layerOf(t, file{name: "disk", data: "x"}),
		layerOf(t, file{name: "disk", kind: tar.TypeBlock}, file{name: "same-disk", link: "./disk", kind: tar.TypeLink}),
		layerOf(t, file{name: ".wh.gone"}, file{name: "old/new", data: "n"}, file{name: "old/.wh.new"}, file{name: "old/sub/y", data: "y"}, file{name: "old/.wh..wh..opq"}, file{name: "lib/b", data: "2"}, file{name: "usr/lib/a", data: "3"}),
	)
	i, err := openBytes(t, archiveOf(t, img))
	if err != nil {
		t.Fatal(err)
	}
	image, err := convertImage(t, i, DefaultLimits)
	if err != nil {
		t.Fatal(err)
	}
	want := []string{"dev/", "hard 1", "lib -> usr/lib", "old/", "old/new n", "old/sub/", "old/sub/y y", "out -> ../../etc/passwd", "usr/", "usr/lib/", "usr/lib/a 3", "usr/lib/b 2"}
	if got := listFiles(t, image); !slices.Equal(got, want) {
		t.Errorf("the files are\n%q, want\n%q", got, want)
	}
	c := i.Config
	if !slices.Equal(c.Entrypoint, []string{"/app"}) || !slices.Equal(c.Command, []string{"serve"}) || c.Env["A"] != "1=2" || c.User != "www" ||
		!slices.Equal(c.Volumes, []string{"/a", "/b"}) || !slices.Equal(i.References, []string{"me/app:1"}) {
		t.Errorf("the image is %+v", i)
	}

	again, err := openBytes(t, archiveOf(t, img))
	if err != nil {
		t.Fatal(err)
	}
	if b, err := convertImage(t, again, DefaultLimits); err != nil || !bytes.Equal(b, image) {
		t.Errorf("the same image gave other bytes: %v", err)
	}
}

// tarOf packs a directory.
func tarOf(t *testing.T, dir string) []byte {
	t.Helper()
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	if err := w.AddFS(os.DirFS(dir)); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func TestLayoutsAndArchivesGiveTheSameFile(t *testing.T) {
	img := imageOf(t, layerOf(t, file{name: "app", data: "hello", xattr: "cap"}))
	dir := t.TempDir()
	p, err := layout.Write(dir, empty.Index)
	if err != nil {
		t.Fatal(err)
	}
	if err := p.AppendImage(img, layout.WithAnnotations(map[string]string{"org.opencontainers.image.ref.name": "me/app:2"})); err != nil {
		t.Fatal(err)
	}
	var images [][]byte
	for _, b := range [][]byte{archiveOf(t, img), tarOf(t, dir)} {
		i, err := openBytes(t, b)
		if err != nil {
			t.Fatal(err)
		}
		image, err := convertImage(t, i, DefaultLimits)
		if err != nil {
			t.Fatal(err)
		}
		images = append(images, image)
	}
	if !bytes.Equal(images[0], images[1]) {
		t.Error("the archive and the layout of an image give other files")
	}

	// A blob that was changed is refused.
	digest, err := img.ConfigName()
	if err != nil {
		t.Fatal(err)
	}
	blob := filepath.Join(dir, "blobs", "sha256", digest.Hex)
	if err := os.WriteFile(blob, []byte(`{}`), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := openBytes(t, tarOf(t, dir)); !errors.Is(err, ErrInvalid) || !strings.Contains(err.Error(), "digest") {
		t.Errorf("a changed configuration: %v", err)
	}
}

// Docker 25 and later save such a layout.
func TestLayoutHasSeveralImagesWithSeveralNames(t *testing.T) {
	dir := t.TempDir()
	p, err := layout.Write(dir, empty.Index)
	if err != nil {
		t.Fatal(err)
	}
	for _, reference := range []string{"app:1", "db:1", "app:latest"} {
		repository, _, _ := strings.Cut(reference, ":")
		named := layout.WithAnnotations(map[string]string{"io.containerd.image.name": reference})
		if err := p.AppendImage(imageOf(t, layerOf(t, file{name: repository, data: "x"})), named); err != nil {
			t.Fatal(err)
		}
	}

	r := bytes.NewReader(tarOf(t, dir))
	images, err := Import(t.Context(), r, createFile(t), DefaultLimits)
	got := ""
	for _, image := range images {
		got += strings.Join(image.References, " ") + ";"
	}
	if want := "app:1 app:latest;db:1;"; got != want {
		t.Errorf("got %q and %v, want %q", got, err, want)
	}
}

func TestHarmfulImagesAreRefused(t *testing.T) {
	for want, files := range map[string][]file{
		"has '..'":                  {{name: "a/../../etc/passwd", data: "x"}},
		"not a file of the image":   {{name: "a", link: "/etc/passwd", kind: tar.TypeLink}},
		"the link has no valid":     {{name: "a", link: "..", kind: tar.TypeLink}},
		"too many links":            {{name: "a", link: "b"}, {name: "b", link: "a"}, {name: "a/x", data: "x"}},
		"is a file and not a direc": {{name: "a", data: "x"}, {name: "a/b", data: "x"}},
		"more bytes than the limit": {{name: "a", data: strings.Repeat("x", 1<<20)}},
		"too many files":            slices.Repeat([]file{{name: "a/"}}, 200),
		"leaves the root":           {{name: "a/up", link: "../../../etc"}, {name: "a/up/x", data: "x"}},
		"have too many files":       {{name: strings.Repeat("a/", 200)}},
		"layers have too many":      {{name: "a", xattr: strings.Repeat("x", 60_000)}},
		"more than 255 bytes":       {{name: strings.Repeat("a", 300), data: "x"}},
	} {
		i, err := openBytes(t, archiveOf(t, imageOf(t, layerOf(t, files...))))
		if err != nil {
			t.Fatal(err)
		}
		if _, err := convertImage(t, i, Limits{Bytes: 500 << 10, Files: 100}); err == nil || !strings.Contains(err.Error(), want) || (!errors.Is(err, ErrInvalid) && !errors.Is(err, ErrLimit)) {
			t.Errorf("the refusal is %v, want %q", err, want)
		}
	}
}

func TestHugeConfigurationIsNotRead(t *testing.T) {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.Contains(r.URL.Path, "/blobs/") {
			t.Error("the configuration was requested")
		}
		w.Header().Set("Content-Type", "application/vnd.oci.image.manifest.v1+json")
		fmt.Fprintf(w, `{"schemaVersion":2,"config":{"size":%d,"digest":"sha256:%064d"}}`, int64(1)<<40, 0)
	}))
	defer s.Close()
	p := &Puller{Registries: []string{"127.0.0.1"}}
	if _, err := p.Pull(t.Context(), s.Listener.Addr().String()+"/app", "", nil); !errors.Is(err, ErrLimit) {
		t.Errorf("the error is %v", err)
	}
}

func TestPullChoosesArchitecture(t *testing.T) {
	s := httptest.NewServer(registry.New(registry.Logger(log.New(io.Discard, "", 0))))
	defer s.Close()
	repository, err := name.NewRepository(s.Listener.Addr().String() + "/app")
	if err != nil {
		t.Fatal(err)
	}
	var index v1.ImageIndex = empty.Index
	var img v1.Image
	for _, architecture := range []string{"arm64", "amd64"} {
		img = imageOf(t, layerOf(t, file{name: architecture}))
		index = mutate.AppendManifests(index, mutate.IndexAddendum{Add: img, Descriptor: v1.Descriptor{Platform: &v1.Platform{OS: "linux", Architecture: architecture}}})
	}
	want, err := img.Digest()
	foreign := mutate.RemoveManifests(index, func(d v1.Descriptor) bool { return d.Digest == want })
	if err := remote.WriteIndex(repository.Tag("foreign"), foreign); err != nil {
		t.Fatal(err)
	}
	arm, armErr := mutate.ConfigFile(empty.Image, &v1.ConfigFile{OS: "linux", Architecture: "arm64"})
	if err := errors.Join(err, armErr, remote.WriteIndex(repository.Tag("both"), index), remote.Write(repository.Tag("arm64"), arm)); err != nil {
		t.Fatal(err)
	}
	p := &Puller{Registries: []string{"127.0.0.1"}}
	if i, err := p.Pull(t.Context(), repository.Name()+":both", "", nil); err != nil || i.ManifestDigest != want.Hex {
		t.Errorf("the image is %+v: %v", i, err)
	}
	for _, tag := range []string{":foreign", ":arm64"} {
		if _, err := p.Pull(t.Context(), repository.Name()+tag, "", nil); err == nil || !strings.Contains(err.Error(), "linux/amd64") {
			t.Errorf("%s: the error is %v", tag, err)
		}
	}
}

func TestDecompressionBombHitsLimit(t *testing.T) {
	var packed bytes.Buffer
	z := gzip.NewWriter(&packed)
	if _, err := io.CopyN(z, zeros{}, 64<<20); err != nil {
		t.Fatal(err)
	}
	if err := z.Close(); err != nil {
		t.Fatal(err)
	}
	sum := sha256.Sum256(nil)
	i := &Image{ID: hex.EncodeToString(sum[:]), layers: []layer{{open: func(context.Context) (io.ReadCloser, error) {
		return io.NopCloser(bytes.NewReader(packed.Bytes())), nil
	}}}}
	if _, err := convertImage(t, i, Limits{Bytes: 1 << 20, Files: 10}); !errors.Is(err, ErrLimit) {
		t.Errorf("64 MiB of zeros in %d KiB: %v", packed.Len()>>10, err)
	}
}

func TestImageIsParsedInAnotherProcess(t *testing.T) {
	var files []file
	for n := range 20_000 {
		files = append(files, file{name: fmt.Sprint(n)})
	}
	archive := archiveOf(t, imageOf(t, layerOf(t, files...), layerOf(t, file{name: opaque})))

	allocated := testtier.AllocatedBytes(func() {
		image, err := openBytes(t, archive)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := convertImage(t, image, DefaultLimits); err != nil {
			t.Fatal(err)
		}
	})
	if allocated > 2<<20 {
		t.Errorf("this process has allocated %d bytes", allocated)
	}
}

func TestLayersMayDifferInCompression(t *testing.T) {
	packer, err := zstd.NewWriter(nil)
	if err != nil {
		t.Fatal(err)
	}

	image := &Image{ID: strings.Repeat("0", 64)}
	for _, name := range []string{"a.zst", "b", "c.zst"} {
		data := layerOf(t, file{name: name, data: "x"})
		diffID := fmt.Sprintf("%x", sha256.Sum256(data))
		if strings.HasSuffix(name, ".zst") {
			data = packer.EncodeAll(data, nil)
		}
		image.layers = append(image.layers, layerIn(bytes.NewReader(data), section{size: int64(len(data))}, diffID))
	}
	if _, err := convertImage(t, image, DefaultLimits); err != nil {
		t.Error(err)
	}
}

type zeros struct{}

func (zeros) Read(p []byte) (int, error) { clear(p); return len(p), nil }

func TestWrongDigestsAreRefused(t *testing.T) {
	i, err := openBytes(t, archiveOf(t, imageOf(t, layerOf(t, file{name: "a", data: "x"}))))
	if err != nil {
		t.Fatal(err)
	}
	i.layers[0].diffID = strings.Repeat("0", 64)
	if _, err := convertImage(t, i, DefaultLimits); !errors.Is(err, ErrInvalid) {
		t.Errorf("a layer with another digest: %v", err)
	}
}

func TestPullEnforcesAddressAndIdleLimits(t *testing.T) {
	img := imageOf(t, layerOf(t, file{name: "app", data: "hello"}))
	layers, err := img.Layers()
	if err != nil {
		t.Fatal(err)
	}
	bytes, err := layers[0].Size()
	if err != nil {
		t.Fatal(err)
	}
	size := fmt.Sprint(bytes)
	var stops, redirects bool
	reg := registry.New(registry.Logger(log.New(io.Discard, "", 0)))
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		blob := r.Method == http.MethodGet && strings.Contains(r.URL.Path, "/blobs/")
		switch {
		case blob && redirects:
			http.Redirect(w, r, "http://169.254.169.254/latest/meta-data", http.StatusTemporaryRedirect)
		case blob && stops && !strings.Contains(r.URL.Path, "config"):
			w.Header().Set("Content-Length", size)
			w.WriteHeader(http.StatusOK)
			_, _ = w.Write([]byte{0x1f})
			w.(http.Flusher).Flush()
			<-r.Context().Done()
		default:
			reg.ServeHTTP(w, r)
		}
	}))
	defer s.Close()
	host := strings.TrimPrefix(s.URL, "http://")
	ref, err := name.ParseReference(host + "/me/app:1")
	if err != nil {
		t.Fatal(err)
	}
	if err := remote.Write(ref, img); err != nil {
		t.Fatal(err)
	}

	p := &Puller{Registries: []string{"127.0.0.1"}}
	read := int64(0)
	i, err := p.Pull(t.Context(), ref.Name(), "", func(done int64) { read = done })
	if err != nil {
		t.Fatal(err)
	}
	image, err := convertImage(t, i, DefaultLimits)
	if err != nil {
		t.Fatal(err)
	}
	if got := listFiles(t, image); !slices.Equal(got, []string{"app hello"}) || read != i.Size || len(i.ManifestDigest) != 64 {
		t.Errorf("the files are %q; %d of %d bytes were read", got, read, i.Size)
	}
	if _, err := p.Pull(t.Context(), host+"/me/other", "", nil); !errors.Is(err, ErrNotFound) {
		t.Errorf("an image that does not exist: %v", err)
	}
	if _, err := (&Puller{}).Pull(t.Context(), ref.Name(), "", nil); !errors.Is(err, ErrAddress) {
		t.Errorf("a registry on loopback that nobody has named: %v", err)
	}

	redirects = true
	if _, err := p.Pull(t.Context(), ref.Name(), "", nil); !errors.Is(err, ErrAddress) && !strings.Contains(err.Error(), "link-local") {
		t.Errorf("a redirect to a link-local address: %v", err)
	}
	redirects = false
	stops = false
	slow := &Puller{Registries: []string{host}, Idle: 500 * time.Millisecond}
	if i, err = slow.Pull(t.Context(), ref.Name(), "", func(int64) {}); err != nil {
		t.Fatal(err)
	}
	stops = true
	if _, err := convertImage(t, i, DefaultLimits); !errors.Is(err, ErrTemporary) || !strings.Contains(err.Error(), "has sent nothing") {
		t.Errorf("a registry that stops in the middle: %v", err)
	}
}

func FuzzOpen(f *testing.F) {
	manifest, _ := json.Marshal([]map[string]any{{"Config": "c", "Layers": []string{"l"}}})
	f.Add(manifest, []byte(`{"rootfs":{"type":"layers","diff_ids":["sha256:0"]}}`), []byte("x"))
	f.Fuzz(func(t *testing.T, manifest, config, layer []byte) {
		var b bytes.Buffer
		w := tar.NewWriter(&b)
		for name, data := range map[string][]byte{"manifest.json": manifest, "c": config, "l": layer} {
			if w.WriteHeader(&tar.Header{Name: name, Size: int64(len(data)), Mode: 0o644}) != nil {
				return
			}
			_, _ = w.Write(data)
		}
		w.Close()

		// The fuzzer can't observe a child process.
		r := bytes.NewReader(b.Bytes())
		if images, err := readArchive(r, r); err == nil {
			_ = images[0].convert(t.Context(), createFile(t), Limits{Bytes: 1 << 20, Files: 100})
		}
	})
}
