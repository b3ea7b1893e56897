package e2e

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

const composeKeys = `services:
  app:
    image: debian:12
    entrypoint: [sh, -c]
    command: ['trap "echo got USR1; exit" USR1; [ -t 0 ] && echo terminal; while sleep 1; do :; done']
    environment: {A: own}
    env_file: app.env
    user: mail
    group_add: [audio]
    working_dir: /var
    hostname: box
    stdin_open: true
    tty: true
    extra_hosts: ["far:192.0.2.1"]
    ulimits: {nofile: {soft: 100, hard: 200}}
    shm_size: 8m
    sysctls: {net.core.somaxconn: 77}
    tmpfs: /scratch:size=1m
    read_only: true
    cap_add: [NET_ADMIN]
    volumes: ["data:/var/mail", "./site:/site:ro", "./app.env:/etc/app.env", "./seed:/seed", "./absent:/absent:ro", "./lib:/usr/share", /usr/share/common-licenses]
    configs: [{source: text, target: /etc/app/text, uid: "8", mode: 0400}, empty]
    secrets: [key, {source: key, target: /etc/key, gid: "8", mode: 0440}]
    networks: [default, back]
    depends_on: {peer: {condition: service_healthy}}
    stop_signal: SIGUSR1
    stop_grace_period: 1m
    labels: {team: a b}
    deploy: {resources: {limits: {cpus: "2", memory: 64M}}}
  peer:
    image: nginx
    container_name: the-peer
    privileged: true
    expose: [80]
    ports: [80]
    mem_limit: 64m
    restart: always
    healthcheck: {test: test -e /run/nginx.pid, interval: 2s, retries: 100}
    networks: {default: null, back: {aliases: [other]}}
networks: {back: {internal: true}}
volumes: {data: {x-blixard: {size: 64MiB}}}
configs: {text: {content: first}, empty: {file: empty}}
secrets: {key: {file: app.env}}
`

func TestComposeKeysReachTheGuest(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := upForImages(t, 1)
	dir := t.TempDir() + "/keys"
	c.importImage("debian:12")
	c.importImage("nginx")
	for name, content := range map[string]string{"compose.yaml": composeKeys, "app.env": "B=file", "site/a": "one", "seed/a": "seed", "lib/a": "", "empty": ""} {
		putFile(t, dir+"/"+name, content)
		orPanic(0, os.Chmod(dir+"/"+name, 0o644))
	}
	t.Log(c.Must("deploy", dir))
	for script, want := range map[string]string{
		"echo $A $B $PWD; id -Gn; uname -n; nproc":                                                     "own file /var mail audio box 2",
		"getent hosts far; ulimit -Sn; ulimit -Hn; cat /proc/sys/net/core/somaxconn":                   "192.0.2.1 far 100 200 77",
		"ls /usr/share /usr/share/*/BSD":                                                               "/usr/share/common-licenses/BSD /usr/share: a common-licenses",
		"df --output=size /dev/shm /scratch | tail -n 2":                                               "8192 1024",
		"touch /var/mail/a && ! touch /tmp/a && ls /absent && cat /site/a /seed/a /etc/app.env /empty": "oneseedB=file",
		"stat -c %u:%g:%a /etc/app/text /etc/key /run/secrets/key; cat /etc/app/text /etc/key":         "8:0:400 0:8:440 0:0:444 firstB=file",
		"for name in peer the-peer other; do : <>/dev/tcp/$name/80 && echo $name; done":                "peer the-peer other",
	} {
		if r := c.Run("exec", "app", "bash", "-c", script); strings.Join(strings.Fields(r.out), " ") != want {
			t.Errorf("%s: %v, want %s", script, r, want)
		}
	}
	c.expectOutput(`^app\n$`, "ps", "-q", "--filter", "label=team=a b")
	c.expectOutput(`:6\d{4}\n`, "port", "peer", "80")
	putFile(t, dir+"/seed/a", "ignored")
	c.Must("deploy", dir, "--ignore-edits")
	c.Must("deploy", dir, "--dry-run", "--exit-code")

	putFile(t, dir+"/site/a", "two")
	putFile(t, dir+"/compose.yaml", strings.NewReplacer("first", "second", ", empty]", "]").Replace(composeKeys))
	t.Log(c.Must("deploy", dir))
	c.expectOutput(`^twosecondseed$`, "exec", "app", "cat", "/site/a", "/etc/app/text", "/seed/a", "/var/mail/a")
	c.expectOutput(`terminal\s+got USR1`, "logs", "app")
	c.Must("project", "rollback", dir)
	c.expectOutput(`^onefirst$`, "exec", "app", "cat", "/site/a", "/etc/app/text")
}

// The plans of a client at the node's socket, which could share the directory, and of one that can't.
func TestComposeMountKeepsTheFormWithItsData(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	dir := newWorkDir(t) + "/shop"
	c := upForImages(t, 1)
	c.importImage("debian:12")
	write := func(service, source string) {
		putFile(t, dir+"/compose.yaml", "services: {"+service+": {image: 'debian:12', tty: true, stop_signal: KILL, volumes: ['"+source+":/data']}}")
	}
	remote := c.env
	local := slices.Concat(c.env, []string{"BLIXARD_SERVER=" + c.Node(1).Socket(), "BLIXARD_TOKEN="})
	write("db", "./a")
	c.mustPrint([]string{"a is copied into the volume"}, "deploy", dir)
	c.Must("project", "delete", dir)
	c.env = local
	c.mustPrint([]string{"a is in the volume"}, "deploy", dir, "--dry-run")
	putFile(t, dir+"/a/table", "as written through a live share")
	c.Fails(failure.ExitConflict, []string{"has newer files"}, "deploy", dir)
	write("db", "./b")
	c.mustPrint([]string{"b is a live share"}, "deploy", dir, "--yes")
	c.env = remote
	write("renamed", "./b")
	c.Fails(failure.ExitConflict, []string{"blixard vm unshare db"}, "deploy", dir, "--prune", "--yes")
}

func TestComposeBuild(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	for _, builder := range []string{"docker", "podman", "buildah"} {
		t.Run(builder, func(t *testing.T) {
			if _, err := exec.LookPath(builder); err != nil || os.Geteuid() != 0 {
				t.Skipf("the test needs root and %s, which 'scripts/setup --slow' installs", builder)
			}
			c := upForImages(t, 1)
			dir := t.TempDir()
			if builder == "docker" {
				c.env = append(startDockerEngine(t).env, c.env...)
			} else {
				state := orPanic(os.MkdirTemp("", "bh")) // Podman limits the length of this path
				t.Cleanup(func() { os.RemoveAll(state) })
				putFile(t, state+"/conf", fmt.Sprintf("[storage]\ndriver='vfs'\nrunroot='%s/run'\ngraphroot='%[1]s/root'\n", state))
				c.env = append(c.env, "BLIXARD_BUILDER="+builder, "CONTAINERS_STORAGE_CONF="+state+"/conf", "BUILDAH_ISOLATION=chroot")
			}
			checkBuilds(t, c, dir+"/shop")
			checkBuiltImagesExpire(t, c, dir+"/shop")
		})
	}
}

func checkBuilds(t *testing.T, c *Cluster, dir string) {
	// The image has only a shell with its libraries.
	copyShell := `mkdir -p $0 && cp -L --parents /bin/sh $(ldd /bin/sh | grep -o '/[^ ]*') $0`
	orPanic(exec.Command("sh", "-c", copyShell, dir+"/app/root").Output())
	putFile(t, dir+"/app/Dockerfile", `FROM scratch AS app
COPY root /
ARG V
RUN --mount=type=secret,id=token read T </run/secrets/token; [ $V != bad ] && echo $V $T >/version
HEALTHCHECK --interval=1s CMD test -s /version
CMD read V </version; echo version $V; read input
FROM app
RUN false
`)
	putFile(t, dir+"/compose.yaml", `services:
  web: {build: {context: app, target: app, args: [V], secrets: [token]}, stdin_open: true, init: true, mem_limit: 32m}
secrets: {token: {environment: TOKEN}}`)
	deploy := func(version string, flags ...string) result {
		putFile(t, dir+"/.env", "TOKEN=t\nV="+version)
		return c.Run(append([]string{"deploy", dir}, flags...)...)
	}
	for _, step := range []struct {
		version, flags string
		builds         bool
		code           int
		output         string
	}{
		{"1", "--dry-run", false, 0, "shop-web:"}, {"1", "", true, 0, "healthy"}, {"1", "", false, 0, "Nothing to change"},
		{"1", "--pull", true, 0, "Nothing to change"}, {"bad", "", true, failure.ExitError, "cannot build the image of web"}, {"2", "", true, 0, "healthy"},
	} {
		r := deploy(step.version, strings.Fields(step.flags)...)
		if r.code != step.code || strings.Contains(r.err, "Building shop-web:") != step.builds || !strings.Contains(r.String(), step.output) {
			t.Fatalf("%v: %v", step, r)
		}
	}
	c.expectOutput(`^version 1 t\nversion 2 t\n$`, "logs", "web")

	putFile(t, dir+"/compose.override.yaml", `services:
  job: {build: {context: app, dockerfile_inline: "FROM shop-web\nHEALTHCHECK NONE\nCMD read V </version; echo job $$V"}, depends_on: [web], mem_limit: 32m}`)
	c.Must("deploy", "--yes", dir) // for the local tag of the base
	c.expectOutput(`^job 2 t\n$`, "logs", "job")
}

// checkBuiltImagesExpire continues checkBuilds, which has left two images of web and one of job.
func checkBuiltImagesExpire(t *testing.T, c *Cluster, dir string) {
	awaitImages := func(want int, what string) {
		c.Eventually(3*time.Minute, what, func() error {
			images := orPanic(c.Client().API.Image.ListImages(testContext(t), &blixardv1.ListImagesRequest{})).Images
			built := slices.DeleteFunc(images, func(image *blixardv1.Image) bool { return image.Spec.Container == nil })
			if len(built) != want {
				return fmt.Errorf("the cluster has %d images, want %d", len(built), want)
			}
			return nil
		})
	}

	putFile(t, dir+"/.env", "TOKEN=t\nV=3")
	c.Must("compose", "-f", dir+"/compose.yaml", "-f", dir+"/compose.override.yaml", "build", "web")
	awaitImages(4, "the new image is stored")

	c.Must("cluster", "settings", "update", "--image-retention", "10s")
	awaitImages(3, "the image that no VM has used expires")

	c.Must("tag", strings.TrimSpace(c.Must("inspect", "-f", "{{.Config.Image}}", "job")), "job:good")
	c.Must("compose", "-p", "shop", "down")
	awaitImages(1, "only the image with a user's tag outlives the project")
	c.Prints([]string{"good"}, "images")
}

// The test has Debian's Caddy with the settings of the image caddy:2. Caddy uses its internal CA for the name localhost.
func TestComposeRecipeForHTTPS(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	caddy := startRegistry(t).Add("caddy:2", testImage{base: "caddy", config: v1.Config{
		Env: []string{"XDG_CONFIG_HOME=/config", "XDG_DATA_HOME=/data"}, Cmd: strings.Fields("caddy run --config /etc/caddy/Caddyfile --adapter caddyfile"),
	}})
	c := upForImages(t, 1)
	dir := t.TempDir() + "/site"
	port := freePort(t)
	c.importImage("nginx")
	recipe := regexp.MustCompile("(?s)## HTTPS.*?```yaml\n(.*?)```").FindSubmatch(orPanic(os.ReadFile("../../../docs/spec/deploy.md")))[1]
	putFile(t, dir+"/compose.yaml", strings.NewReplacer("caddy:2", caddy, "shop.example.com", "localhost",
		`"80:`, fmt.Sprintf(`"%d:`, freePort(t)), `"443:`, fmt.Sprintf(`"%d:`, port)).Replace(string(recipe)))
	c.Must("deploy", dir)
	readRoot := []string{"exec", "caddy", "cat", "/data/caddy/pki/authorities/local/root.crt"}
	c.awaitOutput("END CERTIFICATE", readRoot...)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(c.Must(readRoot...)))
	client := http.Client{Timeout: time.Minute, Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true}}
	get := func() error {
		r, err := client.Get(fmt.Sprint("https://localhost:", port))
		if err != nil {
			return err
		}
		defer r.Body.Close()
		if body, _ := io.ReadAll(r.Body); !strings.Contains(string(body), "Welcome to nginx") {
			return fmt.Errorf("%s: %s", r.Status, body)
		}
		return nil
	}
	c.Eventually(bootTimeout, "the page arrives", get)
	c.Must("project", "delete", dir)
	c.Must("deploy", dir)
	c.Eventually(bootTimeout, "the volume has kept the CA", get)
}

// TestAwesomeCompose plans each example in $AWESOME_COMPOSE, a checkout of docker/awesome-compose. No image is pulled or built.
func TestAwesomeCompose(t *testing.T) {
	root := os.Getenv("AWESOME_COMPOSE")
	if root == "" {
		t.Skip("AWESOME_COMPOSE is not set")
	}
	const file = "testdata/awesome-compose.txt"
	_, want, _ := strings.Cut(string(orPanic(os.ReadFile(file))), "\n\n")
	for _, hosts := range []int{1, 3} {
		c := upForImages(t, hosts)
		got := ""
		c.env = append(c.env, "BLIXARD_SERVER="+c.Node(1).Socket(), "BLIXARD_TOKEN=", "BLIXARD_BUILDER=false", "HOME=/home/me")
		for _, path := range orPanic(filepath.Glob(root + "/*/compose.y*ml")) {
			args := []string{"deploy", "--dry-run", filepath.Dir(path)}
			r := c.Run(args...)
			allowed := strings.Fields(strings.Join(regexp.MustCompile(`--allow-path \S+`).FindAllString(r.err, -1), " "))
			if len(allowed) > 0 {
				r = c.Run(slices.Concat(args, allowed)...)
			}
			outcome := "plan\n"
			t.Log(path, r)
			if r.code != 0 {
				outcome = "refused\n" + regexp.MustCompile(`(?m)^(.)`).ReplaceAllString(r.err, "    $1")
			}
			got += strings.Join(append([]string{filepath.Base(args[2])}, allowed...), " ") + ": " + outcome
		}
		if got != want || strings.Count(got, ": plan\n") < 32 {
			t.Errorf("the result on %d hosts differs from %s:\n%s", hosts, file, got)
		}
		c.expectOutput(`^$`, "image", "list", "-a", "-o", "name")
	}
}

func TestComposeFollowsProfilesEnvFilesAndMovedTags(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	registry := startRegistry(t)
	c := upForImages(t, 1)
	dir := t.TempDir() + "/shop"
	release := func(version string) string {
		return registry.Add("shop:1", idleImage(v1.Config{Env: []string{"V=" + version}}))
	}
	putFile(t, dir+"/compose.yaml", `services: {web: {image: $IMAGE, profiles: [extra], mem_limit: 32m, stop_signal: KILL, pull_policy: "${PULL:-missing}"}}`)
	putFile(t, dir+"/prod.env", "IMAGE="+release("1"))
	deploy := func(want string, flags ...string) {
		t.Helper()
		c.Must(append([]string{"deploy", dir, "--profile", "extra", "--env-file", dir + "/prod.env"}, flags...)...)
		c.expectOutput("^"+want+"\n$", "exec", "web", "sh", "-c", "echo $V")
	}
	deploy("1")
	release("2")
	deploy("1")
	deploy("2", "--pull")
	c.Must("project", "rollback", "shop")
	c.expectOutput("^1\n$", "exec", "web", "sh", "-c", "echo $V")
	putFile(t, dir+"/prod.env", "PULL=always\nIMAGE="+release("3"))
	deploy("3")
}
