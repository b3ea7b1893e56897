package monitoring

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"regexp"
	"slices"
	"testing"
	"text/template"

	"github.com/prometheus/common/model"
	promql "github.com/prometheus/prometheus/promql/parser"
	"go.yaml.in/yaml/v3"
)

// The queries of the dashboard and the alerts are valid PromQL, and use only existing series and
// labels. The texts of an alert use only labels of its query's result.
func TestMonitoringQueriesUseExistingMetrics(t *testing.T) {
	series := readSeries(t)
	used := map[string]bool{}
	// check validates an expression, and returns the labels of its result.
	check := func(where, text string) []string {
		t.Helper()
		expr, err := promQL.ParseExpr(text)
		if err != nil {
			t.Errorf("%s: %s: %v", where, text, err)
			return nil
		}
		left, err := resultLabels(expr, series, used)
		if err != nil {
			t.Errorf("%s: %s: %v", where, text, err)
		}
		return left
	}

	for _, r := range alertRules(t) {
		left := check(r.Alert, r.Expr)
		if _, err := model.ParseDuration(r.For); err != nil {
			t.Errorf("%s: for: %v", r.Alert, err)
		}
		for _, text := range slices.Concat(slices.Collect(maps.Values(r.Annotations)), slices.Collect(maps.Values(r.Labels))) {
			if err := checkAlertTemplate(text, left); err != nil {
				t.Errorf("%s: %q: %v", r.Alert, text, err)
			}
		}
		if r.Alert == "" || r.For == "" || r.Labels["severity"] == "" || r.Annotations["summary"] == "" || r.Annotations["description"] == "" {
			t.Errorf("%s lacks a required field: %+v", r.Alert, r)
		}
	}

	b, err := os.ReadFile("dashboard.json")
	if err != nil {
		t.Fatal(err)
	}
	var board struct {
		Panels []struct {
			ID      int
			Title   string
			Targets []struct{ Expr string }
		}
	}
	if err := json.Unmarshal(b, &board); err != nil {
		t.Fatal(err)
	}
	ids := map[int]bool{}
	for _, p := range board.Panels {
		if ids[p.ID] || len(p.Targets) == 0 {
			t.Errorf("panel %d, %s: its id is used twice, or it shows nothing", p.ID, p.Title)
		}
		ids[p.ID] = true
		for _, q := range p.Targets {
			check(p.Title, q.Expr)
		}
	}
	for _, wrong := range []string{
		"blixard_nothing", "sum by (nobody) (blixard_vms)", `blixard_vms{color="red"}`, "sum(rate(blixard_vms)", "rate(blixard_vms)",
		"sum by (phase) (blixard_vms) * on (node) sum by (phase) (blixard_vms)", "histogram_quantile(0.9, blixard_vms)",
	} {
		expr, err := promQL.ParseExpr(wrong)
		if err == nil {
			_, err = resultLabels(expr, series, map[string]bool{})
		}
		if err == nil {
			t.Errorf("nothing is wrong with %s", wrong)
		}
	}
	if len(used) < 24 {
		t.Errorf("only %d series are used", len(used))
	}
}

// alertRule is a rule of docs/monitoring/alerts.yaml.
type alertRule struct {
	Alert, Expr, For    string
	Labels, Annotations map[string]string
}

func alertRules(t *testing.T) (list []alertRule) {
	t.Helper()
	b, err := os.ReadFile("alerts.yaml")
	if err != nil {
		t.Fatal(err)
	}
	var file struct {
		Groups []struct {
			Name  string
			Rules []alertRule
		}
	}
	strict := yaml.NewDecoder(bytes.NewReader(b))
	strict.KnownFields(true)
	if err := strict.Decode(&file); err != nil {
		t.Fatal(err)
	}
	for _, g := range file.Groups {
		list = append(list, g.Rules...)
	}
	return list
}

// resultLabels returns the labels of an expression's result, and adds its series to used. Every
// series also has the labels instance and job.
func resultLabels(e promql.Expr, series map[string][]string, used map[string]bool) ([]string, error) {
	of := func(e promql.Expr) ([]string, error) { return resultLabels(e, series, used) }
	need := func(have []string, want ...string) error {
		for _, l := range want {
			if !slices.Contains(have, l) {
				return fmt.Errorf("there is no label %s; there are %q", l, have)
			}
		}
		return nil
	}
	switch e := e.(type) {
	case *promql.NumberLiteral, *promql.StringLiteral:
		return nil, nil
	case *promql.ParenExpr:
		return of(e.Expr)
	case *promql.UnaryExpr:
		return of(e.Expr)
	case *promql.SubqueryExpr:
		return of(e.Expr)
	case *promql.MatrixSelector:
		return of(e.VectorSelector)
	case *promql.VectorSelector:
		own, ok := series[e.Name]
		if !ok {
			return nil, fmt.Errorf("there is no series %s", e.Name)
		}
		used[e.Name] = true
		have := append([]string{"instance", "job"}, own...)
		for _, m := range e.LabelMatchers {
			if m.Name == "__name__" {
				continue
			}
			if err := need(have, m.Name); err != nil {
				return nil, fmt.Errorf("%s: %w", e.Name, err)
			}
		}
		return have, nil
	case *promql.AggregateExpr:
		have, err := of(e.Expr)
		if err == nil {
			err = need(have, e.Grouping...)
		}
		if e.Without {
			return slices.DeleteFunc(have, func(l string) bool { return slices.Contains(e.Grouping, l) }), err
		}
		return e.Grouping, err
	case *promql.BinaryExpr:
		left, err := of(e.LHS)
		if err != nil {
			return nil, err
		}
		right, err := of(e.RHS)
		if err != nil {
			return nil, err
		}
		m := e.VectorMatching
		if m == nil || len(left) == 0 || len(right) == 0 {
			return append(left, right...), nil
		}
		if m.On {
			if err := errors.Join(need(left, m.MatchingLabels...), need(right, m.MatchingLabels...)); err != nil {
				return nil, err
			}
			if m.Card == promql.CardOneToOne && !e.Op.IsComparisonOperator() && !e.Op.IsSetOperator() {
				return m.MatchingLabels, nil
			}
		}
		if m.Card == promql.CardOneToMany {
			return append(right, m.Include...), nil
		}
		return append(left, m.Include...), nil
	case *promql.Call:
		var have []string
		for _, a := range e.Args {
			of, err := of(a)
			if err != nil {
				return nil, err
			}
			have = append(have, of...)
		}
		if e.Func.Name == "histogram_quantile" {
			if err := need(have, "le"); err != nil {
				return nil, err
			}
			have = slices.DeleteFunc(have, func(l string) bool { return l == "le" })
		}
		return have, nil
	}
	return nil, fmt.Errorf("unsupported expression %T", e)
}

// checkAlertTemplate expands the text of an alert as Prometheus does, and fails if it uses a missing
// label.
func checkAlertTemplate(text string, labels []string) error {
	words, err := template.New("").Option("missingkey=error").Parse("{{ $labels := .Labels }}{{ $value := .Value }}" + text)
	if err != nil {
		return err
	}
	have := map[string]string{}
	for _, l := range labels {
		have[l] = l
	}
	return words.Execute(io.Discard, map[string]any{"Labels": have, "Value": 1.0})
}

// readSeries returns the labels of each series, from the page that is generated from the daemon's metrics.
func readSeries(t *testing.T) map[string][]string {
	page, err := os.ReadFile("../reference/metrics.md")
	if err != nil {
		t.Fatal(err)
	}

	series := map[string][]string{"up": nil} // Prometheus adds this for every target
	rows := regexp.MustCompile("`(blixard_\\w+)`<br>(\\w+)(?: by ([^|]+))?")
	for _, row := range rows.FindAllStringSubmatch(string(page), -1) {
		name := row[1]
		labels := regexp.MustCompile(`\w+`).FindAllString(row[3], -1)
		if row[2] != "histogram" {
			series[name] = labels
			continue
		}
		series[name+"_bucket"] = append([]string{"le"}, labels...)
		series[name+"_count"] = labels
		series[name+"_sum"] = labels
	}
	return series
}
