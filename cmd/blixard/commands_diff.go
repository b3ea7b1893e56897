package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/nixflake"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

type VMDiffCmd struct {
	Name string `arg:"" help:"Name of the VM." predictor:"vm"`
	From uint32 `arg:"" optional:"" help:"The first generation (default: the one before the newest)."`
	To   uint32 `arg:"" optional:"" help:"The second generation (default: the newest)."`
}

func (c *VMDiffCmd) Run(g *Globals, s *session) error {
	all, err := s.listGenerations(c.Name)
	if err != nil {
		return err
	}
	if len(all) < 2 {
		return &failure.Failure{Code: failure.ExitNotFound, What: "the VM " + c.Name + " has only one generation", Next: "'blixard deploy --dry-run' compares it with a flake"}
	}
	var pair []*blixardv1.VMGeneration
	for _, n := range []uint32{cmp.Or(c.From, all[1].Generation), cmp.Or(c.To, all[0].Generation)} {
		found := findGeneration(all, n)
		if found == nil {
			return &failure.Failure{Code: failure.ExitNotFound, What: fmt.Sprintf("the VM %s has no generation %d", c.Name, n), Next: "blixard vm history " + c.Name}
		}
		pair = append(pair, found)
	}
	return s.printResult(g, &blixardv1.ListVMGenerationsResponse{Generations: pair}, func() table { return diffTable(pair[0], pair[1]) })
}

func diffTable(from, to *blixardv1.VMGeneration) table {
	t := table{head: []string{"WHAT", fmt.Sprint("GENERATION ", from.Generation), fmt.Sprint("GENERATION ", to.Generation)}}
	list := diffSpecs(from.Spec, to.Spec)
	switch a, b := from.Build.GetPath(), to.Build.GetPath(); {
	case to.Spec.GetFlake() == nil && to.Spec.GetNixos() == nil:
	case a == "" || b == "":
		t.notes = []string{"The packages can't be compared, because a generation was not built."}
	case a == b:
		t.notes = []string{"Both generations have the same system."}
	default:
		list = append(list, diffPackages(from.Packages, to.Packages)...)
		t.notes = []string{"Runners: " + a + " → " + b}
	}
	for _, d := range list {
		t.names, t.rows = append(t.names, d.what), append(t.rows, []string{d.what, d.from, d.to})
	}
	return t
}

func (s *session) listGenerations(vm string) ([]*blixardv1.VMGeneration, error) {
	r, err := s.API.VM.ListVMGenerations(s.ctx, &blixardv1.ListVMGenerationsRequest{Name: vm})
	if err != nil {
		return nil, err
	}
	return r.Generations, nil
}

func findGeneration(all []*blixardv1.VMGeneration, n uint32) *blixardv1.VMGeneration {
	for _, g := range all {
		if g.Generation == n {
			return g
		}
	}
	return nil
}

// difference is a field or a package with two values. A missing one is empty.
type difference struct{ what, from, to string }

func (d difference) String() string {
	return d.what + " " + cmp.Or(d.from, "none") + " → " + cmp.Or(d.to, "none")
}

func diffPackages(from, to []string) (list []difference) {
	for _, c := range nixflake.DiffPackages(from, to) {
		list = append(list, difference{c.Name, strings.Join(c.From, " "), strings.Join(c.To, " ")})
	}
	return list
}

// diffSpecs compares two specs, without the places where their flakes come from.
func diffSpecs(from, to *blixardv1.VMSpec) (list []difference) {
	a, b := flattenSpec(from), flattenSpec(to)
	both := maps.Clone(a)
	maps.Copy(both, b)
	for _, field := range slices.Sorted(maps.Keys(both)) {
		if name := strings.TrimPrefix(field, "flake.config."); a[field] != b[field] && !strings.HasPrefix(name, "flake.") {
			list = append(list, difference{name, a[field], b[field]})
		}
	}
	return list
}

// flattenSpec returns the values of a spec by their paths, such as health.tcp.port.
func flattenSpec(spec *blixardv1.VMSpec) map[string]string {
	values := map[string]string{}
	var add func(path string, value any)
	add = func(path string, value any) {
		switch value := value.(type) {
		case map[string]any:
			if len(value) == 0 {
				values[path] = "{}"
			}
			for key, field := range value {
				add(strings.TrimPrefix(path+"."+key, "."), field)
			}
		case []any:
			for i, item := range value {
				add(fmt.Sprintf("%s[%d]", path, i), item)
			}
		default:
			text := cmp.Or(fmt.Sprint(value), `""`)
			if n, err := strconv.ParseUint(text, 10, 64); err == nil && n%(1<<20) == 0 && strings.HasSuffix(path, "_bytes") {
				path, text = strings.TrimSuffix(path, "_bytes"), fmt.Sprint(n>>20, " MiB")
			}
			values[path] = text
		}
	}
	var tree any
	encoded, _ := protojson.MarshalOptions{UseProtoNames: true}.Marshal(spec) // a decoded message can be encoded
	_ = json.Unmarshal(encoded, &tree)
	add("", tree)
	return values
}
