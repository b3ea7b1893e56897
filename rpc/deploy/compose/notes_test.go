package compose

import (
	"encoding/json"
	"io/fs"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"go.yaml.in/yaml/v3"

	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// allKeysWithoutEffect has each key for which the plan has that note, beside keys of the same parents that have an effect.
const allKeysWithoutEffect = `
services:
  web:
    image: web
    logging: {driver: syslog}
    attach: false
    develop: {watch: [{action: rebuild, path: .}]}
    memswap_limit: 1g
    mem_swappiness: 10
    oom_kill_disable: true
    oom_score_adj: 0
    cgroup: private
    cgroup_parent: parent
    userns_mode: host
    privileged: true
    device_cgroup_rules: ["c 1:3 r"]
    isolation: default
    ports: [{target: 80, published: "8080", name: http, app_protocol: http}]
    volumes:
      - {type: volume, source: data, target: /data, consistency: cached}
      - {type: bind, source: /dev/null, target: /null, bind: {create_host_path: true, selinux: z, propagation: rprivate}}
    configs: [settings]
    build: {context: context, dockerfile_inline: FROM a, cache_from: [a], cache_to: [a], provenance: true, sbom: true, isolation: default, tags: [a]}
    deploy:
      endpoint_mode: vip
      restart_policy: {condition: on-failure, delay: 5s, window: 5s}
      update_config: {order: start-first, max_failure_ratio: 0.5}
      rollback_config: {order: stop-first}
volumes: {data: {}}
networks: {default: {internal: false, enable_ipv4: false}}
configs: {settings: {content: a, labels: {a: b}}}
`

// anyPath is a pasted file that may also name a context for its build.
type anyPath struct{ specfile.Machine }

func (anyPath) Resolve(path string) (string, error) { return path, nil }

func (m anyPath) ReadFile(path string) ([]byte, error) {
	if path != specfile.PastedFile {
		return nil, fs.ErrNotExist
	}
	return m.Machine.ReadFile(path)
}

func (anyPath) Stat(path string) (fs.FileInfo, error) {
	return fs.Stat(fstest.MapFS{"context": {Mode: fs.ModeDir}}, filepath.Base(path))
}

// loadWithout returns the project of allKeysWithoutEffect without a key, and its notes. The file has only one line, so
// that the positions stay the same.
func loadWithout(t *testing.T, key string) (_ *specfile.Project, notes []string) {
	t.Helper()
	var file mapping
	if err := yaml.Unmarshal([]byte(allKeysWithoutEffect), &file); err != nil {
		t.Fatal(err)
	}
	if key != "" && !removeKeyAt(file, strings.Split(key, ".")) {
		t.Errorf("the file has no key %s", key)
	}

	text, _ := json.Marshal(file)
	project, err := Load(t.Context(), anyPath{specfile.Pasted(string(text))}, Options{Files: []string{specfile.PastedFile}})
	if err != nil {
		t.Fatalf("without %q: %v", key, err)
	}

	notes = project.Notes
	project.Notes = nil
	project.Sources = nil
	for _, service := range project.Services {
		service.KeyOf = nil
	}
	return project, notes
}

// removeKeyAt removes a key from a mapping, or from each item of a list, and reports whether it was there.
func removeKeyAt(value any, path []string) (isFound bool) {
	list, _ := value.([]any)
	for _, item := range list {
		isFound = removeKeyAt(item, path) || isFound
	}

	children, _ := value.(mapping)
	child, hasKey := children[path[0]]
	if !hasKey {
		return isFound
	}
	if len(path) > 1 {
		return removeKeyAt(child, path[1:])
	}
	delete(children, path[0])
	return true
}

func TestProjectIsTheSameWithoutAKeyThatHasNoEffect(t *testing.T) {
	whole, notes := loadWithout(t, "")

	var named []string
	for _, note := range notes {
		position, _, isClaim := strings.Cut(note, " has no effect: ")
		if !isClaim {
			t.Errorf("the file has another note: %s", note)
			continue
		}
		key := position[strings.LastIndex(position, " ")+1:]
		named = append(named, key)
		if without, _ := loadWithout(t, key); !reflect.DeepEqual(without, whole) {
			t.Errorf("the project changes without the key of this note: %s", note)
		}
	}

	for pattern, group := range keyGroups {
		key := strings.NewReplacer(".services.*", "services.web", ".configs.*", "configs.settings").Replace(pattern)
		if group != nil && group.Support == NoEffect && !slices.Contains(named, key) {
			t.Errorf("no note names %s", key)
		}
	}
}

func TestRefusalNamesTheKeyInAnItemOfAList(t *testing.T) {
	const text = `services:
  a:
    image: a
    volumes:
      - {type: volume, target: /a}
      - {type: volume, target: /b, volume: {labels: {a: b}}}
`
	_, err := Load(t.Context(), specfile.Pasted(text), Options{Files: []string{specfile.PastedFile}})
	if want := "line 6: services.a.volumes.volume.labels: "; err == nil || !strings.HasPrefix(err.Error(), want) {
		t.Errorf("got %v, want %q", err, want)
	}
}
