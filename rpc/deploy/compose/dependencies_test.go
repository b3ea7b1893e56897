package compose

import (
	"fmt"
	"strings"
	"testing"

	"github.com/blixard/blixard/rpc/deploy/specfile"
)

func TestDependenciesAreChecked(t *testing.T) {
	const others = "  b: {image: a, depends_on: [c]}\n  c: {image: a}\n  off: {image: a, profiles: [p], depends_on: [a]}\n"
	for keys, want := range map[string]string{
		"depends_on: [c, b]": "[{b service_started false false} {c service_started false false}]",
		"depends_on: {b: {condition: service_healthy, required: false, restart: true, x-a: b}}": "[{b service_healthy true true}]",
		"links: [b]": "[{b service_started false true}]",
		"depends_on: {off: {condition: service_started, required: false}}": "[]",
		"depends_on: [off]":  `line 2: service "a" depends on service "off", whose profile is not selected`,
		"depends_on: [none]": `line 2: service "a" depends on undefined service "none"`,
		"depends_on: [a]":    "dependency cycle detected: a -> a",
	} {
		text := "services:\n  a: {image: a, " + keys + "}\n" + others
		project, err := Load(t.Context(), specfile.Pasted(text), Options{Files: []string{specfile.PastedFile}})
		got := fmt.Sprint(err)
		if err == nil {
			got = fmt.Sprint(project.Service("a").DependsOn)
		}
		if !strings.HasSuffix(got, want) {
			t.Errorf("%s: got %s, want %s", keys, got, want)
		}
	}
}
