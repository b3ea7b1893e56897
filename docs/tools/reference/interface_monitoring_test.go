package main

// This file lists the metrics and the alerts.

import (
	"regexp"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/rpc/alert"
)

// A description of a metric has no type. The type is in the call that creates the collector, or that sends a value.
var (
	collectorPattern = regexp.MustCompile(`prometheus\.(\w+)Opts\{\s*Name:\s*"(\w+)"`)
	newDescPattern   = regexp.MustCompile(`(\w+)\s*= newDesc\("(\w+)"`)
	sendPattern      = regexp.MustCompile(`\b(gauge|counter)\((\w+),`)
)

func listMetrics(t *testing.T) names {
	metrics := names{}
	for _, desc := range daemon.MetricDescriptions() {
		match := descPattern.FindStringSubmatch(desc.String())
		name := match[1]
		metrics.add(name)
		for label := range strings.FieldsSeq(strings.ReplaceAll(match[3], ",", " ")) {
			metrics.add(name, "has the label "+label)
		}
	}

	var source strings.Builder
	for _, text := range readProductSource(t, "cmd/blixard/daemon") {
		source.Write(text)
	}
	for _, match := range collectorPattern.FindAllStringSubmatch(source.String(), -1) {
		metrics.add(match[2], "is "+strings.ToLower(match[1]))
	}

	typesByVariable := map[string][]string{}
	for _, match := range sendPattern.FindAllStringSubmatch(source.String(), -1) {
		typesByVariable[match[2]] = append(typesByVariable[match[2]], "is "+match[1])
	}
	for _, match := range newDescPattern.FindAllStringSubmatch(source.String(), -1) {
		metrics.add("blixard_"+match[2], typesByVariable[match[1]]...)
	}
	return metrics
}

// listAlerts includes the labels of each rule, because Alertmanager routes by them.
func listAlerts(t *testing.T) names {
	alerts := names{}
	for name := range alert.Types {
		alerts.add(name, "is built in")
	}

	rules, err := (&generator{root: root}).alertRules()
	if err != nil {
		t.Fatal(err)
	}
	for _, rule := range rules {
		alerts.add(rule.Alert, "is a rule for Prometheus")
		for label, value := range rule.Labels {
			alerts.add(rule.Alert, "has "+label+"="+value)
		}
	}
	return alerts
}
