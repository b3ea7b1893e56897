package vmview

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/blixard/blixard/nixflake"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func FindGeneration(all []*blixardv1.VMGeneration, n uint32) *blixardv1.VMGeneration {
	for _, g := range all {
		if g.Generation == n {
			return g
		}
	}
	return nil
}

// Difference is a field or a package with two values. A missing one is empty.
type Difference struct{ What, From, To string }

func (d Difference) String() string {
	return d.What + " " + cmp.Or(d.From, "none") + " → " + cmp.Or(d.To, "none")
}

func DiffPackages(from, to []string) (list []Difference) {
	for _, c := range nixflake.DiffPackages(from, to) {
		list = append(list, Difference{c.Name, strings.Join(c.From, " "), strings.Join(c.To, " ")})
	}
	return list
}

// DiffSpecs compares two specs, without the places where their flakes come from.
func DiffSpecs(from, to *blixardv1.VMSpec) (list []Difference) {
	a, b := flattenSpec(from), flattenSpec(to)
	both := maps.Clone(a)
	maps.Copy(both, b)
	for _, field := range slices.Sorted(maps.Keys(both)) {
		if name := strings.TrimPrefix(field, "flake.config."); a[field] != b[field] && !strings.HasPrefix(name, "flake.") {
			list = append(list, Difference{name, a[field], b[field]})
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
