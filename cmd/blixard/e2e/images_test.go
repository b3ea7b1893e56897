package e2e

import (
	"bytes"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/vmm/testtier"
)

// Prints runs a command line that has to succeed, and to print all of words.
func (c *Cluster) Prints(words []string, args ...string) {
	c.t.Helper()
	out := c.Must(args...)
	for _, w := range words {
		if !strings.Contains(out, w) {
			c.t.Errorf("blixard %s does not print %q:\n%s", strings.Join(args, " "), w, out)
		}
	}
}

// upForImages starts a cluster whose commands have the time for a test boot on a busy machine.
func upForImages(t *testing.T, nodes int, change ...func(*options)) *Cluster {
	c := startCluster(t, nodes, append(change, withRegistry)...)
	c.env = append(c.env, "BLIXARD_TIMEOUT="+bootTimeout.String())
	return c
}

// tinyImage returns an image without files. VMs with it can be created, and can't run.
func tinyImage(command string) testImage { return testImage{config: v1.Config{Cmd: []string{command}}} }

// The parts share a cluster, because its first image costs a test boot of the kernel.
func TestImageCommands(t *testing.T) {
	t.Parallel()
	r := startRegistry(t)
	app := r.Add("app:1", tinyImage("/one"))
	c := upForImages(t, 1)

	specs := fmt.Sprintf("name: web\nimage: %s\nrequire: {rack: none}\n---\nname: long\nimage: {reference: %[1]q, user: www}\nrequire: {rack: none}\n", app)
	if r := c.RunInput(specs, "vm", "create", "--no-wait", "-f", "-"); r.code != 0 {
		t.Fatal(r)
	}
	c.Prints([]string{"user: www", "MODE: fast"}, "vm", "update", "long", "--no-wait", "--image", app, "--env", "MODE=fast", "-o", "yaml")
	c.Prints([]string{r.Host + "/app ", "KiB", "web"}, "image", "list", "-o", "wide")
	c.Prints([]string{"/one", "amd64", "web"}, "image", "get", app)
	c.Fails(failure.ExitConflict, []string{"web"}, "image", "delete", app)
	c.Fails(failure.ExitNotFound, []string{"does not have the image"}, "image", "pull", r.Host+"/none")

	version := strings.TrimSpace(c.Must("kernel", "list", "-o", "name"))
	c.Prints([]string{version, "pinned"}, "kernel", "use", version)
	c.Prints([]string{version, "newest"}, "kernel", "use", "newest")
	c.Fails(failure.ExitNotFound, []string{"no kernel 1.0"}, "kernel", "use", "1.0")

	before := c.Must("image", "list", "-a", "-o", "name")
	c.Fails(failure.ExitUsage, []string{"'..'"}, "image", "pull", r.Add("app:1", testImage{links: map[string]string{"../x": "y"}}))
	if after := c.Must("image", "list", "-a", "-o", "name"); after != before {
		t.Errorf("a harmful image has changed the images from\n%sto\n%s", before, after)
	}

	checkImports(t, c)
	checkPrivatePull(t, c, r)
	c.Must("image", "prune") // keeps images that have a name
	c.Prints([]string{"saved ", "layout ", "private "}, "image", "prune", "-a")
	if after := c.Must("image", "list", "-a", "-o", "name"); after != before {
		t.Errorf("prune has left\n%swant\n%s", after, before)
	}
	c.Must("vm", "delete", "-y", "web", "long")
	c.Must("image", "delete", app)

	file := filepath.Join(t.TempDir(), "debian.img")
	if err := os.WriteFile(file, []byte("disk"), 0o600); err != nil {
		t.Fatal(err)
	}
	c.Must("image", "upload", file)
	c.Prints([]string{"debian.img"}, "image", "list", "-a")
	if out := c.Must("image", "list"); strings.Contains(out, "debian.img") {
		t.Errorf("without -a, the list has an uploaded file:\n%s", out)
	}
	c.Must("vm", "create", "dot", "--dry-run", "--kernel", "debian.img")

	// Each use of an unused file changes its record, which restarts the hour until its collection.
	useFile := func() string {
		c.Must("vm", "create", "dot", "--dry-run", "--kernel", "debian.img", "--initrd", "doc.go")
		return c.Must("image", "get", fmt.Sprintf("sha256:%x", sha256.Sum256(orPanic(os.ReadFile("doc.go")))), "-o", "yaml")
	}
	if first := useFile(); useFile() == first {
		t.Errorf("a second use has not changed the image:\n%s", first)
	}
}

func checkImports(t *testing.T, c *Cluster) {
	var archive bytes.Buffer
	if err := tarball.Write(nil, tinyImage("/saved").buildImage(t), &archive); err != nil {
		t.Fatal(err)
	}
	if r := c.RunInput(archive.String(), "image", "load", "-i", "-", "--name", "saved:1"); r.code != 0 {
		t.Error(r)
	}
	dir := orPanic(layout.Write(t.TempDir(), empty.Index))
	if err := dir.AppendImage(tinyImage("/layout").buildImage(t)); err != nil {
		t.Fatal(err)
	}
	c.Must("image", "load", "-i", string(dir), "--name", "layout:1")
}

// checkPrivatePull checks that only the command line has the password, and that the node stores no token.
func checkPrivatePull(t *testing.T, c *Cluster, r *Registry) {
	const token = "token-for-one-repository"
	r.Add("private", tinyImage("/private"))
	var basic atomic.Bool // the registry issues no tokens
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		switch _, password, _ := req.BasicAuth(); {
		case basic.Load() && password == "right":
			r.ServeHTTP(w, req)
		case basic.Load():
			w.Header().Set("WWW-Authenticate", `Basic realm="test"`)
			w.WriteHeader(http.StatusUnauthorized)
		case req.URL.Path == "/token" && password == "right" && req.FormValue("scope") == "repository:private:pull":
			fmt.Fprintf(w, `{"token":%q}`, token)
		case req.Header.Get("Authorization") == "Bearer "+token:
			r.ServeHTTP(w, req)
		default:
			w.Header().Set("WWW-Authenticate", `Bearer realm="http://`+req.Host+`/token",service="test"`)
			w.WriteHeader(http.StatusUnauthorized)
		}
	}))
	defer server.Close()
	host := server.Listener.Addr().String()
	dir := t.TempDir()
	c.env = append(c.env, "DOCKER_CONFIG="+dir)
	logIn := func(password string) {
		config := fmt.Appendf(nil, `{"auths":{%q:{"auth":%q}}}`, host, base64.StdEncoding.EncodeToString([]byte("me:"+password)))
		if err := os.WriteFile(filepath.Join(dir, "config.json"), config, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	c.Fails(failure.ExitNotFound, []string{"blixard login"}, "image", "pull", host+"/private")
	logIn("wrong")
	c.Fails(failure.ExitError, []string{"cannot log in"}, "image", "pull", host+"/private")
	logIn("right")
	c.Must("image", "pull", host+"/private")
	basic.Store(true)
	r.Add("private:basic", tinyImage("/basic"))
	c.Must("image", "pull", host+"/private:basic")
	c.expectOutput("/basic", "image", "get", host+"/private:basic")
	logIn("wrong")
	c.Fails(failure.ExitNotFound, []string{"blixard login"}, "image", "pull", host+"/private:basic")
	filepath.WalkDir(c.dir, func(path string, _ fs.DirEntry, _ error) error {
		if data, _ := os.ReadFile(path); bytes.Contains(data, []byte(token)) {
			t.Errorf("%s contains the token", path)
		}
		return nil
	})
}

func TestKernelOfServerIsStoredIfNewerAndBootable(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	if installed, _ := filepath.Glob("/lib/modules/*/kernel"); len(installed) > 0 {
		t.Skip("the server would prefer the kernel of this machine")
	}
	image := startRegistry(t).Add("app", tinyImage("/app"))
	cache := t.TempDir()
	kernel, notKernel := guestFiles(t)
	modules := orPanic(filepath.Glob(filepath.Dir(kernel) + "/kernel-*/modules"))[0]
	install := func(version, file string) {
		dir := filepath.Join(cache, "kernel-"+version)
		if err := errors.Join(os.Mkdir(dir, 0o700), os.Symlink(modules, dir+"/modules"), os.Symlink(file, dir+"/vmlinuz"),
			os.WriteFile(cache+"/kernel-version", []byte(version), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	c := upForImages(t, 1, func(o *options) { o.change = func(_ int, n *Node) { n.Env = append(n.Env, "BLIXARD_CACHE="+cache) } })
	c.Fails(failure.ExitConflict, []string{"has no kernel", "apt install linux-image"}, "image", "pull", image)
	install("6.8", notKernel)
	c.Fails(failure.ExitConflict, []string{"6.8 failed its test"}, "image", "pull", image)
	install("6.9", kernel)
	c.Must("image", "pull", image)
	install("6.10", kernel)
	c.Node(1).Stop()
	c.Node(1).Start().Await()
	c.Eventually(bootTimeout, "the newer kernel is the first", func() error {
		if out := c.Must("kernel", "list", "-o", "name"); out != "6.10\n6.9\n" {
			return errors.New(out)
		}
		return nil
	})
}
