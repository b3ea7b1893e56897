package project

import (
	"cmp"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
	"golang.org/x/tools/txtar"
)

var rewrite = flag.Bool("rewrite", false, "replace the expected results in testdata")

// writeProject writes files to a new directory named shop. A name such as "a -> b" is a link.
func writeProject(t *testing.T, files []txtar.File) (dir string) {
	t.Helper()
	root, err := filepath.EvalSymlinks(t.TempDir())
	dir = filepath.Join(root, "shop")
	for _, f := range files {
		name, target, isLink := strings.Cut(f.Name, " -> ")
		path := filepath.Join(dir, name)
		if err = cmp.Or(err, os.MkdirAll(filepath.Dir(path), 0o755)); isLink {
			err = cmp.Or(err, os.Symlink(target, path))
		} else {
			err = cmp.Or(err, os.WriteFile(path, f.Data, 0o644))
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	return dir
}

// describe loads the project in a directory, and returns all its values or its error.
func describe(t *testing.T, dir string, allowed ...string) string {
	composeFiles, specFiles := Find(dir)
	f, err := Load(t.Context(), Options{Files: append(composeFiles, specFiles...), AllowPaths: allowed})
	var b strings.Builder
	if err != nil {
		return strings.ReplaceAll(err.Error(), filepath.Dir(dir), "") + "\n"
	}
	fmt.Fprintf(&b, "project %s, inactive %v\npaths %v\n%s\n", f.Name, f.Inactive, f.Paths, strings.Join(f.Notes, "\n"))
	for _, s := range f.Services {
		spec, _ := s.Marshal()
		fmt.Fprintf(&b, "\n# %s: %d replicas, %v %+v %+v\n", s.Position, *cmp.Or(s.Replicas, new(uint32(1))), s.Annotations, s.DependsOn, s.Update)
		if s.Build != nil {
			fmt.Fprintf(&b, "# build %+v\n", *s.Build)
		}
		for _, m := range s.Mounts {
			fmt.Fprintf(&b, "# mount %s %s %v %+v\n", m.Source, m.Target, m.ReadOnly, m.File)
		}
		b.Write(spec)
	}
	for _, v := range f.Volumes {
		fmt.Fprintln(&b, "volume", v.Resource, v.Spec.SizeBytes, v.Spec.Copies, v.PerReplica)
	}
	for _, n := range f.Networks {
		fmt.Fprintln(&b, "network", n.Resource, n.Spec.Cidr, n.Spec.Internal)
	}
	for _, s := range f.Secrets {
		fmt.Fprintf(&b, "secret %v %q\n", s.Resource, s.Value)
	}
	return strings.ReplaceAll(b.String(), filepath.Dir(dir), "")
}

// The last file of each archive is the expected result.
func TestComposeAndSpecFiles(t *testing.T) {
	t.Setenv("FROM_SHELL", "shell")
	paths, _ := filepath.Glob("testdata/*.txtar")
	for _, path := range paths {
		a, err := txtar.ParseFile(path)
		if err != nil {
			t.Fatal(err)
		}
		want := &a.Files[len(a.Files)-1]
		got := describe(t, writeProject(t, a.Files))
		if *rewrite {
			want.Data = []byte(got)
			err = os.WriteFile(path, txtar.Format(a), 0o644)
		}
		if got != string(want.Data) || err != nil {
			t.Errorf("%s: %v\n%s", path, err, got)
		}
	}
}

func TestComposeOpensNothingOutsideOfProject(t *testing.T) {
	const outside = `
-- ../shop2/env --
A=1
-- ../shop2/.env --
-- ../shop2/Dockerfile --
-- ../shop2/c.yaml --
services: {b: {image: b}}
-- link -> ../shop2 --
-- Dockerfile --
-- sub/c.yaml --
services: {b: {image: b}}
`
	file := func(text string) string { return "-- compose.yaml --\n" + text }
	service := func(keys string) string { return file("services: {a: {image: a, " + keys + "}}\n") }
	for _, project := range []string{
		service("env_file: OUT/env"), service("env_file: [{path: OUT/env, required: false}]"), service("label_file: [OUT/env]"),
		service("volumes: ['OUT:/a']"), service("volumes: ['OUT/missing/dir:/a']"), service("volumes: ['OUT/env:/a:ro']"),
		service("build: OUT"), service("build: {dockerfile: OUT/Dockerfile}"), service("build: {additional_contexts: {b: OUT}}"),
		service("build: .") + "-- .dockerignore -> OUT/env --", service("") + "-- .env -> OUT/env --",
		service("build: {secrets: [s]}") + "secrets: {s: {file: OUT/env}}", service("secrets: [s]") + "secrets: {s: {file: OUT/env}}",
		service("configs: [s]") + "configs: {s: {file: OUT/env}}", service("extends: {file: OUT/c.yaml, service: b}"),
		service("extends: {file: sub/d.yaml, service: d.e}") + "-- sub/d.yaml --\nservices: {d.e: {extends: {file: ../OUT/c.yaml, service: b}}}",
		service("extends: {file: sub/d.yaml, service: d}") + "-- sub/d.yaml --\nservices: {d: {env_file: ../OUT/env}}",
		service("env_file: '${P}/env'") + "-- .env --\nP=OUT", service("") + "-- compose.override.yaml -> OUT/c.yaml --", "-- compose.yaml -> OUT/c.yaml --",
		file("include: [OUT/c.yaml]"), file("include: [{path: sub/c.yaml, env_file: OUT/env}]"), file("include: [{path: sub/c.yaml, project_directory: OUT}]"),
		file("include: [sub/c.yaml]\n-- sub/.env -> ../OUT/env --"), file("include: [sub/d.yaml]\n-- sub/d.yaml --\ninclude: [../OUT/c.yaml]"),
		"-- a.blixard.yaml --\n{kind: secret, name: a, file: OUT/env}", "-- a.blixard.yaml --\n{name: a, boot: {kernel: OUT/env}}",
		"-- a.blixard.yaml --\n{name: a, image: a, shares: [{tag: a, source: OUT, mount_point: /a, user: '0'}]}",
	} {
		for _, way := range []string{"../shop2", "./link"} {
			project := strings.ReplaceAll(project, "OUT", way)
			dir := writeProject(t, txtar.Parse([]byte(outside+project)).Files)
			watch, err := unix.InotifyInit1(unix.IN_NONBLOCK | unix.IN_CLOEXEC)
			if _, err2 := unix.InotifyAddWatch(watch, dir+"2", unix.IN_OPEN); cmp.Or(err, err2) != nil {
				t.Fatal(err, err2)
			}
			got := describe(t, dir)
			if n, _ := unix.Read(watch, make([]byte, 4096)); n > 0 || !strings.Contains(got, "is outside of the project's directory") {
				t.Errorf("%s\nhas %d bytes of events, and the result %s", project, n, got)
			}
			unix.Close(watch)
			if _, paths, _ := strings.Cut(describe(t, dir, dir+"2"), "\npaths "); !strings.Contains(strings.Split(paths, "\n")[0], "/shop2") {
				t.Errorf("%s\nwith --allow-path: %s", project, describe(t, dir, dir+"2"))
			}
		}
	}
}

func TestComposeLocatesMistakes(t *testing.T) {
	for text, want := range map[string]string{
		"    imagee: b":                      "compose.yaml:4: ",
		"    user: ${MISSING:?set it}":       "compose.yaml:4: ",
		"    depends_on: [b]":                "compose.yaml:2: ",
		"    user: a: b":                     "compose.yaml:4: ",
		"    ulimits: {files: 1}":            "compose.yaml:4: ",
		"    x-blixard: {copies: 4}":         "compose.yaml:4: services.a.x-blixard.copies",
		"    ports: ['80:80', '80:81']":      "compose.yaml:4: ",
		"    ports: ['80:abc']":              "compose.yaml:4: ",
		"    ports: ['1.2:80:80']":           "compose.yaml:4: ",
		"    ports: ['80/foo']":              "compose.yaml:4: ",
		"    volumes: ['aa:/b:/c:/d']":       "compose.yaml:4: ",
		"    mem_limit: much":                "compose.yaml:4: ",
		"    stop_grace_period: long":        "compose.yaml:4: ",
		"    extra_hosts: [nowhere]":         "compose.yaml:4: ",
		"    command: a 'b":                  "compose.yaml:4: ",
		"    env_file: missing":              "compose.yaml:4: services.a.env_file",
		"    extends: {file: 1, service: b}": "compose.yaml",
		"include: [compose.yaml]":            "compose.yaml:4: include",
	} {
		dir := writeProject(t, []txtar.File{{Name: "compose.yaml", Data: []byte("services:\n  a:\n    image: a\n" + text)}})
		if got := describe(t, dir); !strings.HasPrefix(got, want) {
			t.Errorf("%s: got %s, want %s", text, got, want)
		} else {
			t.Log(got)
		}
	}
}

func TestComposeBuildTagFollowsInputs(t *testing.T) {
	hash := func(changes string) string {
		dir := writeProject(t, txtar.Parse([]byte(`-- compose.yaml --
services:
  a: {image: shop-b, secrets: [s]}
  b: {build: {context: app, args: [V]}}
  c: {build: base, image: base}
secrets: {s: {file: app/password}}
-- app/password --
1
-- base/Dockerfile --
-- app/Dockerfile --
FROM base
-- app/.dockerignore --
logs
!logs/kept
-- app/main --
`+changes)).Files)
		f, err := Load(t.Context(), Options{Files: []string{dir + "/compose.yaml"}})
		if err != nil {
			t.Fatal(err)
		}
		if err := nameBuild(f, f.Services[0]); err != nil {
			t.Fatal(err)
		}
		return f.Services[0].Spec.GetImage().Reference
	}
	for changes, same := range map[string]bool{
		"": true, "-- other --": true, "-- app/logs/a --": true, "-- app/logs/kept --": false, "-- app/main --\n2": false,
		"-- app/link -> main --": false, "-- .env --\nV=1": false, "-- base/a --": false,
		"-- app/password --\n2": true, "-- app/.git/index --": true,
	} {
		if (hash(changes) == hash("")) != same {
			t.Errorf("%q: want the same tag: %v", changes, same)
		}
	}
}

func TestComposeCombinesItsTwoRestartKeys(t *testing.T) {
	for keys, want := range map[string]string{
		`restart: "no", deploy: {restart_policy: {delay: 5s}}`:                       "NEVER 0",
		`restart: "on-failure:3", deploy: {restart_policy: {condition: on-failure}}`: "ON_FAILURE 3",
		`restart: on-failure, deploy: {restart_policy: {max_attempts: 3}}`:           "ON_FAILURE 3",
		`restart: "on-failure:3", deploy: {restart_policy: {condition: any}}`:        "ALWAYS 0",
		`deploy: {restart_policy: {delay: 5s}}`:                                      "ALWAYS 0",
	} {
		dir := writeProject(t, []txtar.File{{Name: "compose.yaml", Data: []byte("services: {job: {image: job, " + keys + "}}")}})
		composeFiles, _ := Find(dir)
		project, err := Load(t.Context(), Options{Files: composeFiles})
		if err != nil {
			t.Errorf("%s: %v", keys, err)
			continue
		}

		spec := project.Services[0].Spec
		if got := fmt.Sprint(spec.RestartPolicy, " ", spec.MaxRestarts); got != "RESTART_POLICY_"+want {
			t.Errorf("%s: got %s, want %s", keys, got, want)
		}
	}
}
