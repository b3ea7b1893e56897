package e2e

import (
	"archive/tar"
	"bytes"
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"github.com/blixard/blixard/vmm/network/netnstest"
)

// dockerImages are the images that the cases in testdata/docker find in their engine.
var dockerImages = map[string]testImage{
	"debian":          testImages["debian"],
	"nginx":           testImages["nginx"],
	"postgres":        testImages["postgres"],
	"small":           smallImage("0"),
	"with-entrypoint": {base: "debian", config: v1.Config{Entrypoint: []string{"echo", "entry"}, Cmd: []string{"default"}}},
	"with-settings":   {base: "debian", config: v1.Config{Env: []string{"FIRST=image", "SECOND=image"}, WorkingDir: "/var/www", User: "www-data"}},
	"with-volume":     {base: "debian", config: v1.Config{Cmd: []string{"true"}, Volumes: map[string]struct{}{"/data": {}}}},
	"with-healthcheck": {base: "debian", config: v1.Config{Cmd: []string{"sleep", "1000"},
		Healthcheck: &v1.HealthConfig{Test: []string{"CMD", "touch", "/checked"}, Interval: time.Second}}},
	"with-files": {base: "debian", entries: []tar.Header{
		{Name: "data/", Typeflag: tar.TypeDir, Mode: 0o2750, Uid: 33, Gid: 34},
		{Name: "data/a", Mode: 0o4755},
		{Name: "data/b", Typeflag: tar.TypeLink, Linkname: "data/a", Mode: 0o4755},
		{Name: "data/link", Typeflag: tar.TypeSymlink, Linkname: "/etc/passwd"},
		{Name: "data/capable", Mode: 0o755, PAXRecords: map[string]string{"SCHILY.xattr.security.capability": netRawCapability}},
	}},
}

// netRawCapability is cap_net_raw=ep as an extended attribute.
var netRawCapability = "\x01\x00\x00\x02\x00\x20" + strings.Repeat("\x00", 14)

// casePrelude defines the functions of cases. await repeats a command until it succeeds, and get prints the status line of a web server.
// saved prints an archive like that of 'docker save', with an empty image for each name.
const casePrelude = `
await() { local end=$((SECONDS + 90)); until eval "$*" >/dev/null 2>.await; do ((SECONDS < end)) || { cat .await >&2; return 1; }; sleep 0.5; done; rm .await; }
get() { timeout 10 bash -c "exec 3<>/dev/tcp/127.0.0.1/$1 && printf 'GET / HTTP/1.0\r\n\r\n' >&3 && head -n 1 <&3 | grep HTTP"; }
saved() (
	cd $(mktemp -d -p .) && tar cf layer.tar -T /dev/null
	for name; do
		printf '{"os":"linux","architecture":"amd64","config":{"Cmd":["%s"]},"rootfs":{"type":"layers","diff_ids":["sha256:%.64s"]}}' $name "$(sha256sum layer.tar)" >$name
		printf '{"Config":"%s","RepoTags":["%s:latest"],"Layers":["layer.tar"]}' $name $name
	done | jq -s . >manifest.json
	tar c *
)
`

// engine is Docker or Blixard, with the name docker.
type engine struct {
	t       testing.TB
	env     []string
	wrapper []string // a command that execs the shell of a case
	// These scripts list the names of containers and volumes, and store the archive $1 as the image $2.
	listContainers, listVolumes, load string

	baseImage string // the image that each case finds (default debian)
	prelude   string // more functions for cases
	// isSerial runs one case at a time.
	isSerial bool

	registry, private string
	setUps            sync.Map // func() error, by the name of an image or BOX
	cases             atomic.Int32
}

// newEngine returns an engine that runs a program. serve starts a server that the engine can reach, and returns its address.
func newEngine(t testing.TB, program string, serve func(http.Handler) string) *engine {
	dir := t.TempDir()
	orPanic(0, os.Symlink(program, dir+"/docker"))
	r := &Registry{t: t}
	for _, tag := range []string{"pull", "never", "always", "private", "rmi", "used"} {
		r.Add("tiny:"+tag, tinyImage("/"+tag))
	}
	r.Add("tiny:device", testImage{entries: []tar.Header{{Name: "null", Typeflag: tar.TypeChar, Devmajor: 1, Devminor: 3}}})
	routes := http.NewServeMux()
	routes.Handle("/", r)
	routes.HandleFunc("/publish/{name}/{version}", func(_ http.ResponseWriter, req *http.Request) {
		r.Add(req.PathValue("name"), smallImage(req.PathValue("version")))
	})
	e := &engine{t: t, env: append(os.Environ(), "PATH="+dir+":"+os.Getenv("PATH"), "LC_ALL=C", "DOCKER_CONFIG="+dir), registry: serve(routes)}
	e.private = serve(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if _, password, _ := req.BasicAuth(); password == "secret" {
			r.ServeHTTP(w, req)
			return
		}
		w.Header().Set("WWW-Authenticate", `Basic realm="test"`)
		w.WriteHeader(http.StatusUnauthorized)
	}))
	return e
}

func newBlixardEngine(t testing.TB) *engine {
	e := newEngine(t, filepath.Join(bin, "blixard"), func(h http.Handler) string {
		server := httptest.NewServer(h)
		t.Cleanup(server.Close)
		return server.Listener.Addr().String()
	})
	e.env = slices.Concat(e.env, newLocal(t).env, []string{"BLIXARD_TIMEOUT=" + bootTimeout.String(), "SMALL=--size 64m"})
	e.listContainers = "docker vm list -o name"
	e.listVolumes = "docker volume list -o name"
	e.load = `docker load -i "$1" --name "$2"`
	orPanic(0, e.setUp("debian")) // starts the cluster
	return e
}

// startDockerEngine runs Docker's engine until the test ends. The engine has its own directories and network namespace.
func startDockerEngine(t testing.TB) *engine {
	if _, err := exec.LookPath("dockerd"); err != nil {
		t.Skip("there is no dockerd: 'scripts/setup --slow' installs it")
	}
	// the paths of sockets must be short
	network := netnstest.New(t)
	dir := orPanic(os.MkdirTemp("", "dk"))
	t.Cleanup(func() { os.RemoveAll(dir) })
	e := newEngine(t, "/usr/bin/docker", func(h http.Handler) string {
		listener, _ := network.Listen("127.0.0.1:0")
		go http.Serve(listener, h)
		return listener.Addr().String()
	})
	e.env = append(e.env, "DOCKER_HOST=unix://"+dir+"/socket")
	e.wrapper = []string{"nsenter", "--net=" + network.Path()}
	e.listContainers = "docker ps -a --format {{.Names}}"
	e.listVolumes = "docker volume ls -q"
	e.load = `docker load -i "$1"`
	var log bytes.Buffer
	daemon := e.shell(context.Background(), `echo {} >$1/config; exec unshare --mount sh -c "mount -t tmpfs none /run &&
		exec dockerd --config-file $1/config --host $DOCKER_HOST --data-root $1/data"`, dir)
	daemon.Stdout = &log
	daemon.Stderr = &log
	orPanic(0, daemon.Start())
	t.Cleanup(func() {
		e.deleteAll(".")
		daemon.Process.Signal(syscall.SIGTERM)
		if err := daemon.Wait(); err != nil {
			t.Errorf("dockerd: %v\n%s", err, &log)
		}
	})
	if err := e.runScript("await docker version"); err != nil {
		t.Fatal(err)
	}
	return e
}

// startComposeEngine is startDockerEngine with the command 'docker compose'. Compose uses Docker's classic builder.
func startComposeEngine(t testing.TB) *engine {
	kernel, _ := guestFiles(t)
	plugin := filepath.Join(filepath.Dir(kernel), "docker-compose-5.5.1/bin/docker-compose")
	if !fileExists(plugin) {
		t.Skipf("%s does not exist: 'scripts/setup --slow' installs it", plugin)
	}

	e := startDockerEngine(t)
	if err := e.runScript(`mkdir "$DOCKER_CONFIG/cli-plugins" && ln -s "$1" "$DOCKER_CONFIG/cli-plugins/"`, plugin); err != nil {
		t.Fatal(err)
	}
	return e
}

// shell returns the command for a script. The end of ctx kills all its processes.
func (e *engine) shell(ctx context.Context, script string, args ...string) *exec.Cmd {
	argv := slices.Concat(e.wrapper, []string{"bash", "-c", casePrelude + e.prelude + script, "bash"}, args)
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Env = slices.Clip(e.env)
	cmd.Dir = e.t.TempDir()
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = time.Second
	return cmd
}

func (e *engine) runScript(script string, args ...string) error {
	if out, err := e.shell(context.Background(), script, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w\n%s", script, err, out)
	}
	return nil
}

// setUp stores one of dockerImages or starts $BOX, unless an earlier call has done that.
func (e *engine) setUp(what string) error {
	once, _ := e.setUps.LoadOrStore(what, sync.OnceValue(func() error {
		if what == "BOX" {
			return e.runScript("docker run -d --name shared-box debian sleep infinity && await docker exec shared-box true")
		}
		file := filepath.Join(e.t.TempDir(), "image.tar")
		defer os.Remove(file)
		orPanic(0, tarball.WriteToFile(file, orPanic(name.NewTag(what+":latest")), dockerImages[what].buildImage(e.t)))
		return e.runScript(e.load, file, what)
	}))
	return once.(func() error)()
}

// deleteAll deletes the containers and volumes whose names match a pattern.
func (e *engine) deleteAll(pattern string) {
	const script = `%s | grep "$1" | xargs -r docker rm -f && %s | grep "$1" | xargs -r -n 1 docker volume rm`
	if err := e.runScript(fmt.Sprintf(script, e.listContainers, e.listVolumes), pattern); err != nil {
		e.t.Error(err)
	}
}

// runCase returns the commands of a case with their answers, and the standard error.
func (e *engine) runCase(t *testing.T, c *dockerCase) (session, errors string) {
	for _, what := range append([]string{cmp.Or(e.baseImage, "debian")}, regexp.MustCompile(`\b(nginx|with-[a-z]+|BOX)\b`).FindAllString(strings.Join(c.commands, " "), -1)...) {
		if err := e.setUp(what); err != nil {
			t.Fatal(err)
		}
	}
	prefix := fmt.Sprintf("case%03d", e.cases.Add(1))
	if c.alone || e.isSerial {
		defer e.deleteAll(".")
	} else {
		defer e.deleteAll("^" + prefix)
	}
	ctx, cancel := context.WithTimeout(t.Context(), bootTimeout)
	defer cancel()
	const separator = "\x1e"
	cmd := e.shell(ctx, `for command; do eval "$command"; printf '`+separator+`%d`+separator+`' $?; done`, c.commands...)
	var names []string
	for _, v := range [][2]string{{"C", prefix}, {"BOX", "shared-box"}, {"REGISTRY", e.registry}, {"PRIVATE", e.private}, {"PORT", strconv.Itoa(freePort(t))}} {
		cmd.Env = append(cmd.Env, v[0]+"="+v[1])
		names = append(names, v[1], "$"+v[0])
	}
	var out, errs bytes.Buffer
	cmd.Stdout = &out
	cmd.Stderr = &errs
	if err := cmd.Run(); err != nil {
		t.Error(err)
	}
	cmd.Cancel() // for its processes in the background
	parts := strings.Split(strings.NewReplacer(append(names, "\r", `\r`)...).Replace(out.String()), separator)
	for i := 0; 2*i+1 < len(parts); i++ {
		session += "$ " + c.commands[i] + "\n" + parts[2*i]
		if !strings.HasSuffix(session, "\n") {
			session += "[no newline]\n"
		}
		if code := parts[2*i+1]; code != "0" {
			session += "[exit " + code + "]\n"
		}
	}
	return session, errs.String()
}
