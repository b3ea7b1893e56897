package specfile

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
)

func TestSetFlagMatchesSpecFile(t *testing.T) {
	for _, c := range []struct{ before, flag, after string }{
		{"vcpus: 1", "vcpus=2", "vcpus: 2"},
		{"vcpus: 1", "vcpus=", ""},
		{"", "memory=1GiB", "memory: 1024MiB"},
		{"", "restart_policy=on-failure", "restart_policy: on-failure"},
		{"health: {agent: {}}", "health.interval=500ms", "health: {agent: {}, interval: 500ms}"},
		{"health: {agent: {}}", "health.tcp={port: 80}", "health: {tcp: {port: 80}}"},
		{"health: {agent: {}}", "health.tcp.port=", "health: {agent: {}}"},
		{"volumes: [a]", "volumes=[b, c:ro]", "volumes: [b, c:ro]"},
		{"", "labels.a=b", "labels: {a: b}"},
		{"labels: {a: b}", "labels.example.com/c=1.10", "labels: {a: b, example.com/c: 1.10}"},
		{"labels: {a: b, c: d}", "labels.a=", "labels: {c: d}"},
		{"labels: {a: b}", "labels.a=''", "labels: {a: ''}"},
		{"", "boot.cmdline=a=b: c #d", "boot: {cmdline: 'a=b: c #d'}"},
		{"", "image=nginx:1.29", "image: nginx:1.29"},
		{"image: nginx", "image.user=www", "image: {reference: nginx, user: www}"},
	} {
		got := readOne(t, "{name: web, "+c.before+"}")
		want := readOne(t, "{name: web, "+c.after+"}")
		path, value, _ := strings.Cut(c.flag, "=")
		if err := got.Set("--set", path, value); err != nil || !proto.Equal(got.message(), want.message()) {
			t.Errorf("--set %s: got %v, %v; want %v", c.flag, got.message(), err, want.message())
		}
	}
}

func TestSetRejectsMistakes(t *testing.T) {
	for flag, want := range map[string]string{
		"vcpu=2":                 "--set: vcpu: unknown field; did you mean vcpus?",
		"health.interval_ms=500": "--set: health.interval_ms: unknown field; write interval: 500ms",
		"vcpus=many":             `--set: vcpus: "many" is not a whole number`,
		"memory=512":             "--set: memory: 512 has no unit",
		"volumes.0=data":         "volumes can only be set as a whole",
		"volumes[0]=data":        "volumes can only be set as a whole",
		"lease.seconds=1":        "lease can only be set as a whole",
		"volumes=[a":             "--set: volumes: did not find expected",
		"volumes=[a]\n---\n[b]":  "--set: volumes: the value has several documents",
		"health={agnt: {}}":      "--set: health.agnt: unknown field; did you mean agent?",
		"volumes=[&a [*a]]":      "--set: volumes: *a contains itself",
		"name=other":             "--set: name: the name is not a part of the spec",
	} {
		path, value, _ := strings.Cut(flag, "=")
		if err := new(VM).Set("--set", path, value); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("--set %s: got %v, want %s", flag, err, want)
		}
	}
}
