package index

import (
	"maps"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestFindAgreesWithScan(t *testing.T) {
	word := rapid.SampledFrom([]string{"", "a", "a\x00", "ab", "b", "1:a"})
	names := rapid.SampledFrom([]string{"a", "a-1", "ab", "b", "c"})
	rapid.Check(t, func(t *rapid.T) {
		var x Catalog
		vms := map[string]proto.Message{}
		for range rapid.IntRange(0, 20).Draw(t, "changes") {
			name := names.Draw(t, "name")
			var now proto.Message
			if rapid.IntRange(0, 4).Draw(t, "deletes") > 0 {
				now = &logv1.VM{Name: name, Tags: &logv1.Tags{Labels: rapid.MapOf(word, word).Draw(t, "labels")}}
			}
			x.Update("v/"+name, vms[name], now)
			vms[name] = now
		}
		after := word.Draw(t, "after")
		wanted := rapid.MapOfN(word, word, 1, 2).Draw(t, "wanted")
		var want []string
		for _, name := range slices.Sorted(maps.Keys(vms)) {
			vm, _ := vms[name].(*logv1.VM)
			matches := name > after
			for key, value := range wanted {
				got, ok := vm.GetTags().GetLabels()[key]
				matches = matches && ok && got == value
			}
			if matches {
				want = append(want, "v/"+name)
			}
		}
		if got := slices.Collect(Find[*logv1.VM](&x, after, Labels(wanted)...)); !slices.Equal(got, want) {
			t.Fatalf("found %q, want %q", got, want)
		}
		if got := slices.Collect(Find[*logv1.Node](&x, after, Labels(wanted)...)); got != nil {
			t.Fatalf("found the nodes %q", got)
		}
	})
}
