package daemon

import (
	"flag"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
)

var rewrite = flag.Bool("rewrite", false, "update docs/monitoring/series.txt")

// The tests of the alerts and the dashboard read the name and the labels of each series from a file.
func TestSeriesFileIsCurrent(t *testing.T) {
	// Desc{fqName: "x", help: "...", constLabels: {}, variableLabels: {a,b}}
	pattern := regexp.MustCompile(`fqName: "([^"]*)".*variableLabels: \{([^}]*)\}`)
	var lines []string
	add := func(name, labels string) {
		lines = append(lines, strings.Join(strings.Fields(name+" "+strings.ReplaceAll(labels, ",", " ")), " ")+"\n")
	}
	for _, d := range descriptions {
		m := pattern.FindStringSubmatch(d.String())
		add(m[1], m[2])
	}
	for _, c := range newEventMetrics().collectors() {
		descs := make(chan *prometheus.Desc, 1)
		c.Describe(descs)
		m := pattern.FindStringSubmatch((<-descs).String())
		if !strings.HasSuffix(m[1], "_seconds") {
			add(m[1], m[2])
			continue
		}
		add(m[1]+"_bucket", m[2]+",le")
		add(m[1]+"_count", m[2])
		add(m[1]+"_sum", m[2])
	}
	slices.Sort(lines)
	const file = "../../../docs/monitoring/series.txt"
	want := strings.Join(lines, "")
	if *rewrite {
		if err := os.WriteFile(file, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := os.ReadFile(file); err != nil || string(got) != want {
		t.Errorf("%s is stale (%v): go test ./cmd/blixard/daemon -run SeriesFile -rewrite", file, err)
	}
}
