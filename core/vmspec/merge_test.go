package vmspec

import (
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestMerge(t *testing.T) {
	const spec = `vcpus: 2 memory_bytes: 512MiB require {key: "zone" value: "a"} boot {cmdline: "quiet" disks {name: "a"} disks {name: "b"}}`
	for _, test := range []struct {
		name, change string
		fields       []string
		want         string
		replaces     bool
		refused      bool
	}{
		{name: "set fields", change: `vcpus: 4 boot {cmdline: "debug"} require {key: "disk" value: "ssd"}`,
			want: `vcpus: 4 memory_bytes: 512MiB require {key: "zone" value: "a"} require {key: "disk" value: "ssd"} boot {cmdline: "debug" disks {name: "a"} disks {name: "b"}}`},
		{name: "list without mask", change: `boot {disks {name: "c"}}`, replaces: true,
			want: `vcpus: 2 memory_bytes: 512MiB require {key: "zone" value: "a"} boot {cmdline: "quiet" disks {name: "c"}}`},
		{name: "removed field", change: `vcpus: 9`, fields: []string{"memory_bytes"},
			want: `vcpus: 2 require {key: "zone" value: "a"} boot {cmdline: "quiet" disks {name: "a"} disks {name: "b"}}`},
		{name: "list with mask", change: `boot {disks {name: "c"} cmdline: "ignored"}`, fields: []string{"boot.disks"}, replaces: true,
			want: `vcpus: 2 memory_bytes: 512MiB require {key: "zone" value: "a"} boot {cmdline: "quiet" disks {name: "c"}}`},
		{name: "map entry", change: `require {key: "zone" value: "b"}`, fields: []string{"require.zone", "require.none"},
			want: `vcpus: 2 memory_bytes: 512MiB require {key: "zone" value: "b"} boot {cmdline: "quiet" disks {name: "a"} disks {name: "b"}}`},
		{name: "removed map entry", fields: []string{"require.zone"},
			want: `vcpus: 2 memory_bytes: 512MiB boot {cmdline: "quiet" disks {name: "a"} disks {name: "b"}}`},
		{name: "first field", change: qemu, want: qemu + spec},
		{name: "new message", change: `health {tcp {port: 22}}`, want: spec + `health {tcp {port: 22}}`},
		{name: "number after a list", change: `boot {disks {name: "a"} disks {name: "b"}} priority: 3`, replaces: true, want: spec + `priority: 3`},
		{name: "number with mask", change: `priority: 3`, fields: []string{"priority"}, want: spec + `priority: 3`},
		{name: "message with mask", change: `health {}`, fields: []string{"health", "priority"}, replaces: true, want: spec + `health {}`},
		{name: "removed message", fields: []string{"health"}, replaces: true, want: spec},
		{name: "removed list of strings", fields: []string{"process.argv"}, replaces: true, want: spec},
		{name: "list of another source", change: `process {argv: "/a"}`, fields: []string{"process.argv"}, replaces: true,
			want: `vcpus: 2 memory_bytes: 512MiB require {key: "zone" value: "a"} process {argv: "/a"}`},
		{name: "removed inner field", fields: []string{"boot.cmdline"},
			want: `vcpus: 2 memory_bytes: 512MiB require {key: "zone" value: "a"} boot {disks {name: "a"} disks {name: "b"}}`},
		{name: "nothing to remove", fields: []string{"health.tcp.port"}, want: spec},
		{name: "everything", change: `vcpus: 1`, fields: []string{"*"}, replaces: true, want: `vcpus: 1`},
		{name: "JSON name", change: `cpu_shares: 3`, fields: []string{"cpuShares"}, want: spec + `cpu_shares: 3`},
		{name: "field of a duration", fields: []string{"lease.seconds"}, refused: true},
		{name: "unknown field", fields: []string{"cpus"}, refused: true},
		{name: "field of a number", fields: []string{"vcpus.x"}, refused: true},
		{name: "field of a list", fields: []string{"boot.disks.name"}, refused: true},
	} {
		t.Run(test.name, func(t *testing.T) {
			old := parseSpec(t, spec)
			change := parseSpec(t, test.change)
			want := parseSpec(t, test.want)
			got, replaces, err := Merge(old, change, test.fields)
			wantEqual(t, old, parseSpec(t, spec))
			if test.refused {
				wantEqual(t, err, text.Invalid("update_mask", text.MaskUnknown, test.fields[0]))
				return
			}
			wantEqual(t, err, nil)
			wantEqual(t, got, want)
			wantEqual(t, replaces, test.replaces)
		})
	}
}

func TestMergeTreatsNilAsEmptySpec(t *testing.T) {
	spec := parseSpec(t, "vcpus: 2")
	got, _, _ := Merge(nil, spec, nil)
	wantEqual(t, got, spec)
	got, _, _ = Merge(spec, nil, []string{"*"})
	wantEqual(t, got, &blixardv1.VMSpec{})
}

func TestMergeReportsListOnlyWhereOneIsReplaced(t *testing.T) {
	for change, want := range map[string]bool{`boot {disks {}} health {}`: true, `boot {} health {}`: false} {
		_, replaces, _ := Merge(parseSpec(t, `boot {} health {}`), parseSpec(t, change), nil)
		wantEqual(t, replaces, want)
	}
}

func TestAnnotationsHoldAnyShortText(t *testing.T) {
	f := newForm(t, "annotations", func(m *logv1.Tags) *logv1.Error { return ValidateAnnotations("annotations", m.Annotations) })
	f.wantValid(repeatItem(256, `annotations {key: "k#"}`))
	f.wantError(repeatItem(257, `annotations {key: "k#"}`), text.TooManyAnnotations, 257)
	f.wantError(`annotations {key: "a b"}`, text.AnnotationKeyInvalid, "a b")
	f.wantValid(`annotations {key: "traefik.tls.domains[0].main"}`)
	value := f.subForm("", `annotations {key: "note" value: %q}`)
	value.wantValid("ä {}\n", textOfSize(256<<10))
	value.wantError(textOfSize(256<<10+1), text.TextTooLong, 256<<10+1, 256<<10)
}

func TestMergeTreatsDurationAsOneValue(t *testing.T) {
	for _, mask := range [][]string{nil, {"lease"}} {
		change := parseSpec(t, "lease: 3000ms")
		got, replaces, _ := Merge(parseSpec(t, "lease: 1500ms"), change, mask)
		wantEqual(t, got, change)
		wantEqual(t, replaces, false)
	}
}
