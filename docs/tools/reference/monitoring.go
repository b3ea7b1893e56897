package main

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/rpc/alert"
)

// Prometheus reveals the parts of a description only in its text.
var descPattern = regexp.MustCompile(`fqName: "(\w+)", help: (".*"), unit: .*variableLabels: \{(.*?)\}`)

// metricSubjects maps the word after blixard_ to a heading. The other metrics are about the cluster.
var metricSubjects = map[string]string{
	"backup": "Backups", "backups": "Backups", "domain": "Domains", "host": "Hosts", "raft": "Servers",
	"request": "Requests", "streams": "Requests", "vm": "VMs", "vms": "VMs", "volume": "Volumes",
}

// Metrics lists the metrics of the daemon. The tests in docs/monitoring read the first column.
func (g *generator) Metrics() (string, error) {
	var matches [][]string
	for _, desc := range daemon.MetricDescriptions() {
		matches = append(matches, descPattern.FindStringSubmatch(desc.String()))
	}
	slices.SortFunc(matches, slices.Compare)

	tables := newGroupedTables("Metric", "Description")
	for _, match := range matches {
		name := match[1]
		help, err := strconv.Unquote(match[2])
		if err != nil {
			return "", fmt.Errorf("the help of %s: %w", name, err)
		}

		kind := metricType(name)
		if labels := match[3]; labels != "" {
			kind += " by " + codeList(strings.Split(labels, ","))
		}
		subject := cmp.Or(metricSubjects[strings.Split(name, "_")[1]], "The cluster and its nodes")
		tables.add("## "+subject, code(name)+"\n"+kind, g.describe(name, help))
	}
	return tables.String(), nil
}

// metricType relies on the conventions for names, because a description has no type.
func metricType(name string) string {
	switch {
	case strings.HasSuffix(name, "_total"):
		return "counter"
	case strings.HasSuffix(name, "_duration_seconds"):
		return "histogram"
	}
	return "gauge"
}

// BuiltInAlerts lists the alerts that the cluster sends to its webhook.
func (g *generator) BuiltInAlerts() (string, error) {
	backupProblems, err := g.constants("core/backup", "ProblemKind")
	if err != nil {
		return "", err
	}
	for _, problem := range backupProblems {
		name := "Backup" + problem.value
		g.require("the alert "+name, alert.Types[name].Meaning)
	}

	rows := newTable("Type", "Meaning", "Sent")
	for _, name := range slices.Sorted(maps.Keys(alert.Types)) {
		sent := "at once"
		if gracePeriod := alert.Types[name].GracePeriod; gracePeriod > 0 {
			sent = fmt.Sprintf("after %g min", gracePeriod.Minutes())
		}
		rows.add(code(name), g.describe("the alert "+name, alert.Types[name].Meaning), sent)
	}
	return rows.String(), nil
}

// placeholderPattern matches {{ $labels.vm }} and {{ $value | humanize }}.
var placeholderPattern = regexp.MustCompile(`\{\{[^$}]*\$(?:labels\.)?(\w+)[^}]*\}\}`)

// An alertRule is a rule for Prometheus.
type alertRule struct {
	Alert, Expr, For    string
	Labels, Annotations map[string]string
}

// alertRules returns the rules in docs/monitoring.
func (g *generator) alertRules() (rules []alertRule, err error) {
	text, err := g.readFile("docs/monitoring/alerts.yaml")
	if err != nil {
		return nil, err
	}
	var file struct{ Groups []struct{ Rules []alertRule } }
	if err := yaml.Unmarshal(text, &file); err != nil {
		return nil, err
	}

	for _, group := range file.Groups {
		rules = append(rules, group.Rules...)
	}
	return rules, nil
}

// PrometheusAlerts returns a section for each rule in docs/monitoring.
func (g *generator) PrometheusAlerts() (string, error) {
	rules, err := g.alertRules()
	if err != nil {
		return "", err
	}

	var out blocks
	for _, r := range rules {
		annotation := func(key string) string {
			return g.describe(r.Alert, sentence(placeholderPattern.ReplaceAllString(r.Annotations[key], "<$1>")))
		}
		condition := "as soon as this is true:"
		if r.For != "" {
			condition = "when this has been true for " + r.For + ":"
		}
		out.add("### "+r.Alert, annotation("summary")+" "+annotation("description"),
			"It fires as **"+r.Labels["severity"]+"** "+condition, codeBlock(strings.TrimSpace(r.Expr)))
	}
	return out.String(), nil
}
