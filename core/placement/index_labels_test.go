package placement

import (
	"fmt"
	"maps"
	"testing"

	"pgregory.net/rapid"
)

func TestSketchCoversTheLabelsOfEachHost(t *testing.T) {
	labels := rapid.MapOf(rapid.StringMatching("[a-t]"), rapid.StringMatching("[a-c]?"))
	rapid.Check(t, func(t *rapid.T) {
		hosts := rapid.SliceOfN(labels, 1, 4).Draw(t, "hosts")
		var all labelSketch
		for _, h := range hosts {
			all.include(new(sketchOf(h)))
		}
		required := rapid.SampledFrom(hosts).Draw(t, "host")
		dropped := labels.Draw(t, "dropped")
		maps.DeleteFunc(required, func(key, _ string) bool { return dropped[key] != "" })
		if !all.covers(new(sketchOf(required))) {
			t.Fatalf("%v does not cover %v", all, required)
		}
	})
}

func TestLabelOfEachHostHidesNoOther(t *testing.T) {
	for k := range 100 {
		var all labelSketch
		for i := range 200 {
			all.include(new(sketchOf(map[string]string{fmt.Sprint("name", k): fmt.Sprint(i), "disk": "ssd"})))
		}
		if all.covers(new(sketchOf(map[string]string{"disk": "hdd"}))) {
			t.Errorf("the label name%d hides that no host has disk=hdd", k)
		}
	}
}
