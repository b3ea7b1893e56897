package e2e

import (
	"archive/tar"
	"bytes"
	"cmp"
	_ "embed"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// testImage is a container image for tests.
type testImage struct {
	base     string            // NAME of images/NAME.tar from scripts/setup; empty: no files
	borrowed []string          // regular files of the image debian, in the second layer
	links    map[string]string // symbolic links in a second layer, by their paths
	programs map[string]string // executable files in that layer, by their paths
	entries  []tar.Header      // other files in that layer, without content
	config   v1.Config

	architecture string // empty: amd64
}

// testImages resemble the official images with these names.
var testImages = map[string]testImage{
	"debian": {base: "debian", config: v1.Config{Cmd: []string{"bash"}}},
	"nginx": {base: "nginx", config: v1.Config{Cmd: []string{"nginx", "-g", "daemon off;"}, StopSignal: "SIGQUIT", ExposedPorts: map[string]struct{}{"80/tcp": {}}},
		links: map[string]string{"var/log/nginx/access.log": "/dev/stdout", "var/log/nginx/error.log": "/dev/stderr", "var/www/html": "/usr/share/nginx/html"}},
	"python":  {base: "python", config: v1.Config{Cmd: []string{"python3"}}, links: map[string]string{"usr/local/bin/python": "/usr/bin/python3"}},
	"docker":  {base: "docker", config: v1.Config{Cmd: []string{"bash"}}},
	"php":     {base: "wordpress", config: v1.Config{Cmd: []string{"php"}}},
	"mariadb": {base: "mariadb", config: v1.Config{Cmd: []string{"mariadbd"}}},
	"systemd": {base: "systemd", config: v1.Config{Entrypoint: []string{"/sbin/init"}, StopSignal: "SIGRTMIN+3"}},
	"postgres": {base: "postgres", programs: map[string]string{"usr/local/bin/docker-entrypoint.sh": postgresEntrypoint}, config: v1.Config{
		Entrypoint: []string{"docker-entrypoint.sh"}, Cmd: []string{"postgres"}, StopSignal: "SIGINT",
		Env:     []string{"PATH=/usr/lib/postgresql/15/bin:" + imagePath, "PGDATA=" + postgresData, "LANG=C.UTF-8"},
		Volumes: map[string]struct{}{postgresData: {}}, ExposedPorts: map[string]struct{}{"5432/tcp": {}}}},
}

const (
	imagePath    = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
	postgresData = "/var/lib/postgresql/data"
)

//go:embed testdata/postgres-entrypoint.sh
var postgresEntrypoint string

// Registry serves images on loopback. The layers are not compressed, which saves seconds in each
// test.
//
//	c := startCluster(t, 1, withRegistry)
//	c.Must("image", "pull", startRegistry(t).Image("debian:12"))
type Registry struct {
	t     testing.TB
	Host  string
	files sync.Map // v1.Layer, by the path of its URL
}

// withRegistry lets the nodes pull from loopback, and gives them space for writable layers.
func withRegistry(o *options) {
	flags := o.flags
	o.flags = func(i int) []string {
		return append([]string{"--registry", "127.0.0.1", "--disk", "102400"}, flags(i)...)
	}
}

func startRegistry(t testing.TB) *Registry {
	r := &Registry{t: t}
	server := httptest.NewServer(r)
	t.Cleanup(server.Close)
	r.Host = server.Listener.Addr().String()
	return r
}

func (r *Registry) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	if file, ok := r.files.Load(req.URL.Path); ok {
		w.Header().Set("Content-Type", string(orPanic(file.(v1.Layer).MediaType())))
		io.Copy(w, orPanic(file.(v1.Layer).Compressed()))
	} else if req.URL.Path != "/v2/" {
		http.NotFound(w, req)
	}
}

// Image serves one of testImages as NAME or NAME:TAG, and returns its reference. The test is skipped
// if the image has not been built.
func (r *Registry) Image(name string) string {
	r.t.Helper()
	repository, _, _ := strings.Cut(name, ":")
	return r.Add(name, testImages[repository])
}

// Add serves an image as NAME or NAME:TAG, and returns its reference.
func (r *Registry) Add(name string, i testImage) string {
	r.t.Helper()
	repository, tag, ok := strings.Cut(name, ":")
	if !ok {
		tag = "latest"
	}
	image := i.buildImage(r.t)
	for _, l := range append(orPanic(image.Layers()), static.NewLayer(orPanic(image.RawConfigFile()), types.DockerConfigJSON)) {
		r.files.Store("/v2/"+repository+"/blobs/"+orPanic(l.Digest()).String(), l)
	}
	for _, reference := range []string{tag, orPanic(image.Digest()).String()} {
		r.files.Store("/v2/"+repository+"/manifests/"+reference, static.NewLayer(orPanic(image.RawManifest()), types.DockerManifestSchema2))
	}
	return r.Host + "/" + name
}

// importImage stores one of testImages in the cluster as NAME or NAME:TAG, for nodes that can't reach a Registry.
func (c *Cluster) importImage(name string) {
	c.t.Helper()
	c.Must("image", "load", "-i", writeImage(c.t, name), "--name", name)
}

// writeImage returns a directory with one of testImages, in the layout of the OCI.
func writeImage(t testing.TB, name string) string {
	t.Helper()
	repository, _, _ := strings.Cut(name, ":")
	return testImages[repository].writeLayout(t)
}

func (i testImage) writeLayout(t testing.TB) string {
	t.Helper()
	dir := orPanic(layout.Write(t.TempDir(), empty.Index))
	orPanic(0, dir.AppendImage(i.buildImage(t)))
	return string(dir)
}

// baseLayers has a v1.Layer for each file, so that its digest is computed once.
var baseLayers sync.Map

func (i testImage) buildImage(t testing.TB) v1.Image {
	t.Helper()
	kernel, _ := guestFiles(t)
	var layers []v1.Layer
	if i.base != "" {
		path := filepath.Join(filepath.Dir(kernel), "images", i.base+".tar")
		if !fileExists(path) {
			t.Skipf("%s does not exist: 'scripts/setup --slow' builds it", path)
		}
		l, ok := baseLayers.Load(path)
		if !ok {
			l, _ = baseLayers.LoadOrStore(path, static.NewLayer(orPanic(os.ReadFile(path)), types.DockerUncompressedLayer))
		}
		layers = append(layers, l.(v1.Layer))
	}
	var links bytes.Buffer
	w := tar.NewWriter(&links)
	for _, path := range slices.Sorted(maps.Keys(i.links)) {
		if err := w.WriteHeader(&tar.Header{Typeflag: tar.TypeSymlink, Name: path, Linkname: i.links[path], Mode: 0o777}); err != nil {
			t.Fatal(err)
		}
	}
	for _, path := range slices.Sorted(maps.Keys(i.programs)) {
		orPanic(0, w.WriteHeader(&tar.Header{Name: path, Mode: 0o755, Size: int64(len(i.programs[path]))}))
		orPanic(io.WriteString(w, i.programs[path]))
	}
	if len(i.borrowed) > 0 {
		copyEntries(w, testImages["debian"].buildImage(t), i.borrowed)
	}
	for _, h := range i.entries {
		orPanic(0, w.WriteHeader(&h))
	}
	w.Close()
	layers = append(layers, static.NewLayer(links.Bytes(), types.DockerUncompressedLayer))
	if !slices.ContainsFunc(i.config.Env, func(e string) bool { return strings.HasPrefix(e, "PATH=") }) {
		i.config.Env = append([]string{"PATH=" + imagePath}, i.config.Env...)
	}
	config := &v1.ConfigFile{OS: "linux", Architecture: cmp.Or(i.architecture, "amd64"), Config: i.config, RootFS: v1.RootFS{Type: "layers"}}
	image := orPanic(mutate.ConfigFile(empty.Image, config))
	return orPanic(mutate.AppendLayers(image, layers...))
}

// copyEntries copies some files of the first layer of an image.
func copyEntries(w *tar.Writer, from v1.Image, paths []string) {
	r := tar.NewReader(orPanic(orPanic(from.Layers())[0].Uncompressed()))
	for {
		header, err := r.Next()
		if err == io.EOF {
			return
		}
		if slices.Contains(paths, filepath.Clean(orPanic(header, err).Name)) {
			orPanic(0, w.WriteHeader(header))
			orPanic(io.Copy(w, r))
		}
	}
}
