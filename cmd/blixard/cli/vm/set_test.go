package vm

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/cli/draft"
)

func parseTestSpec(t *testing.T, fields string) *draft.VM {
	t.Helper()
	drafts, err := draft.ReadSpecs("-", strings.NewReader("{name: web, "+fields+"}"))
	if err != nil {
		t.Fatal(err)
	}
	return drafts[0]
}

func TestSetFlagMatchesSpecFile(t *testing.T) {
	for _, c := range []struct{ before, flag, after string }{
		{"vcpus: 1", "vcpus=2", "vcpus: 2"},
		{"vcpus: 1", "vcpus=", ""},
		{"", "restart=on-failure", "restart: on-failure"},
		{"health: {agent: {}}", "health.interval_ms=500", "health: {agent: {}, interval_ms: 500}"},
		{"health: {agent: {}}", "health.tcp={port: 80}", "health: {tcp: {port: 80}}"},
		{"health: {agent: {}}", "health.tcp.port=", "health: {agent: {}}"},
		{"volumes: [a]", "volumes=[b, c:ro]", "volumes: [b, c:ro]"},
		{"labels: {a: b}", "labels.example.com/c=1.10", "labels: {a: b, example.com/c: 1.10}"},
		{"labels: {a: b, c: d}", "labels.a=", "labels: {c: d}"},
		{"labels: {a: b}", "labels.a=''", "labels: {a: ''}"},
		{"", "image.cmdline=a=b: c #d", "image: {cmdline: 'a=b: c #d'}"},
		{"", "image=nginx:1.29", "image: nginx:1.29"},
		{"image: nginx", "image.user=www", "image: {reference: nginx, user: www}"},
	} {
		d, want := parseTestSpec(t, c.before), parseTestSpec(t, c.after)
		if err := (&SpecFlags{Set: []string{c.flag}}).setFields(d); err != nil || !proto.Equal(d.Spec, want.Spec) {
			t.Errorf("--set %s: got %v, %v; want %v", c.flag, d.Spec, err, want.Spec)
		}
	}
}

func TestSetFlagRejectsMistakes(t *testing.T) {
	for flag, want := range map[string]string{
		"vcpus":          "want KEY=VALUE",
		"vcpu=2":         `--set: unknown field "vcpu"; did you mean "vcpus"?`,
		"vcpus=many":     `--set: vcpus: "many" is not a number`,
		"volumes.0=data": "volumes can only be set as a whole",
		"volumes=[a":     "--set: volumes: line 1",
	} {
		create := &createCmd{Name: "web", SpecFlags: SpecFlags{Set: []string{flag}}}
		if _, err := create.draftFromFlags(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("--set %s: got %v, want %s", flag, err, want)
		}
	}
}
