// Package monitoring tests the alerts and the dashboard with Prometheus's own engine. The package is a
// separate module, so that users of Blixard's packages don't depend on Prometheus.
package monitoring

import (
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	promvalue "github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	promstorage "github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/util/annotations"
)

var promQL = parser.NewParser(parser.Options{})

// Each alert fires when it should, and none fires in a healthy cluster. Prometheus's own engine
// evaluates the rules over an hour, as 'promtool test rules' does.
func TestAlertsFire(t *testing.T) {
	rules := alertRules(t)
	fired := map[string]bool{}
	for _, test := range []struct {
		name  string
		world func(w scraped)
		want  []string
	}{
		{"the cluster is healthy", func(scraped) {}, nil},
		{"one node is down", func(w scraped) {
			w.takeDown("n3")
			w.setOnUpNodes(`blixard_nodes{state="lost"}`, "1x120")
		}, []string{"BlixardHostLost", "BlixardNodeDown n3"}},
		{"a host stays silent without a fence", func(w scraped) { w.setOnUpNodes(`blixard_nodes{state="suspect"}`, "1x120") }, []string{"BlixardHostLost"}},
		{"a host has suspended VMs", func(w scraped) {
			w.setSeries(`blixard_host_suspended_vms{job="blixard",instance="n2"}`, "2x120")
		}, []string{"BlixardVMsSuspended n2"}},
		{"one node has just gone", func(w scraped) { w.downAt("n3", 119) }, nil},
		{"two nodes are down", func(w scraped) {
			w.takeDown("n2", "n3")
			w.setOnUpNodes("blixard_raft_quorum", "0x120")
			w.setOnUpNodes("blixard_host_lease_granted", "0x120")
		}, []string{"BlixardHostWithoutLease n1", "BlixardNoQuorum", "BlixardNodeDown n2", "BlixardNodeDown n3", "BlixardServerWithoutQuorum n1"}},
		{"all nodes are down", func(w scraped) { w.takeDown("n1", "n2", "n3") }, []string{"BlixardNoQuorum", "BlixardNodeDown n1", "BlixardNodeDown n2", "BlixardNodeDown n3"}},
		{"nothing is scraped", func(w scraped) { clear(w) }, []string{"BlixardNoQuorum"}},
		{"one node has lost its data directory", func(w scraped) {
			w.takeDown("n2")
			w.setSeries(`up{job="blixard",instance="n2"}`, "1x120")
			w.setSeries(`blixard_cluster_member{job="blixard",instance="n2"}`, "0x120")
		}, []string{"BlixardNodeWithoutCluster n2"}},
		{"VMs wait for a lost host", func(w scraped) { w.setOnUpNodes(`blixard_vms{phase="unreachable"}`, "2x120") }, []string{"BlixardVMsUnreachable"}},
		{"VMs fit nowhere", func(w scraped) { w.setOnUpNodes(`blixard_vms_waiting{reason="NoHostFits"}`, "2x120") }, []string{"BlixardVMsWaiting"}},
		{"a restore waits", func(w scraped) { w.setOnUpNodes(`blixard_restore_unfinished`, "1x120") }, []string{"BlixardRestoreUnfinished"}},
		{"a VM crashes", func(w scraped) { w.setOnAllNodes(`blixard_vm_consecutive_failures{vm="web",node="n1"}`, "0+1x120") }, []string{"BlixardVMCrashLoop"}},
		{"a VM stays down", func(w scraped) { w.setOnAllNodes(`blixard_vm_problem{vm="db",type="VMDown"}`, "1x120") }, []string{"BlixardVMDown"}},
		{"a VM stays unhealthy", func(w scraped) { w.setOnAllNodes(`blixard_vm_problem{vm="db",type="VMUnhealthy"}`, "1x120") }, []string{"BlixardVMUnhealthy"}},
		{"a VM restarts", func(w scraped) { w.setOnAllNodes(`blixard_vm_problem{vm="db",type="VMDown"}`, "_x118 1x2") }, nil},
		{"a volume is full", func(w scraped) { w.fillVolume("bytes", "1x120") }, []string{"BlixardVolumeFull"}},
		{"a volume has many files", func(w scraped) { w.fillVolume("inodes", "1x120") }, []string{"BlixardVolumeInodesLow"}},
		{"a full volume is only read", func(w scraped) { w.fillVolume("bytes", "0x120") }, nil},
		{"a volume is damaged", func(w scraped) { w.setOnAllNodes(`blixard_volume_damaged{volume="data"}`, "1x120") }, []string{"BlixardVolumeDamaged"}},
		{"nothing expires soon", func(w scraped) {
			w.setOnAllNodes(`blixard_token_warning_timestamp_seconds{token="ci"}`, "86400x120")
			w.setOnAllNodes(`blixard_certificate_expiry_timestamp_seconds{certificate="node"}`, "2592000x120")
			w.setOnAllNodes(`blixard_certificate_expiry_timestamp_seconds{certificate="ca"}`, "8000000x120")
		}, nil},
		{"everything expires soon", func(w scraped) {
			w.setOnAllNodes(`blixard_token_warning_timestamp_seconds{token="ci"}`, "0x120")
			w.setSeries(`blixard_certificate_expiry_timestamp_seconds{job="blixard",instance="n2",certificate="node"}`, "1728000x120")
			w.setOnAllNodes(`blixard_certificate_expiry_timestamp_seconds{certificate="ca"}`, "7000000x120")
		}, []string{"BlixardCAExpiring", "BlixardNodeCertificateExpiring n2", "BlixardTokenExpiring"}},
		{"a new kernel fails", func(w scraped) { w.setOnUpNodes(`blixard_vm_kernel_failed{vm="web"}`, "1x120") }, []string{"BlixardKernelFailed"}},
		{"a VM is outdated for a day", func(w scraped) {
			w.setOnUpNodes(`blixard_vm_kernel_outdated_timestamp_seconds{vm="web"}`, "-86400x120")
		}, nil},
		{"a VM is outdated for 30 days", func(w scraped) {
			w.setOnUpNodes(`blixard_vm_kernel_outdated_timestamp_seconds{vm="web"}`, "-2592000x120")
		}, []string{"BlixardKernelOutdated"}},
		{"the cluster is full", func(w scraped) { w.setOnUpNodes(`blixard_host_allocated_vcpus{node="n1"}`, "7.9x120") }, []string{"BlixardFull"}},
		{"requests are slow", func(w scraped) {
			w.setOnAllNodes(`blixard_request_duration_seconds_bucket{method="CreateVM",code="ok",le="2"}`, "0x120")
			w.setOnAllNodes(`blixard_request_duration_seconds_bucket{method="CreateVM",code="ok",le="4"}`, "0+9x120")
			w.setOnAllNodes(`blixard_request_duration_seconds_bucket{method="CreateVM",code="ok",le="+Inf"}`, "0+9x120")
		}, []string{"BlixardSlow"}},
		{"one server is behind", func(w scraped) { w.setSeries(`blixard_raft_applied_index{job="blixard",instance="n2"}`, "1x120") }, []string{"BlixardServerBehind n2"}},
		{"starts fail", func(w scraped) {
			w.setSeries(`blixard_vm_operation_duration_seconds_count{job="blixard",instance="n2",operation="Start",result="failed"}`, "0+1x120")
		}, []string{"BlixardStartsFail n2"}},
		{"a disk is slow", func(w scraped) {
			w.setSeries(`blixard_raft_write_duration_seconds_bucket{job="blixard",instance="n2",le="0.5"}`, "0x120")
			w.setSeries(`blixard_raft_write_duration_seconds_bucket{job="blixard",instance="n2",le="1"}`, "0+9x120")
			w.setSeries(`blixard_raft_write_duration_seconds_bucket{job="blixard",instance="n2",le="+Inf"}`, "0+9x120")
		}, []string{"BlixardSlowDisk n2"}},
		{"a host renews late", func(w scraped) {
			w.setSeries(`blixard_host_lease_late_renewals_total{job="blixard",instance="n2"}`, "0+1x120")
		}, []string{"BlixardLeaseLate n2"}},
		{"a host keeps disks that no VM uses", func(w scraped) {
			w.setSeries(`blixard_host_orphaned_disk_bytes{job="blixard",instance="n2"}`, "1048576x120")
		}, []string{"BlixardOrphanedDisks n2"}},
		{"one of three copies is missing", func(w scraped) { w.setOnAllNodes(`blixard_volume_missing_copies{volume="data"}`, "1x120") }, []string{"BlixardCopiesMissing"}},
		{"a copy was lost ten minutes ago", func(w scraped) {
			w.setOnAllNodes(`blixard_volume_missing_copies{volume="data"}`, "0x100 1x19")
			w.setOnAllNodes(`blixard_vm_at_risk{vm="db",reason="NoCopy"}`, "0x100 1x19")
		}, nil},
		{"the host of a copy is full", func(w scraped) { w.setOnAllNodes(`blixard_vm_at_risk{vm="db",reason="NoHostFits"}`, "1x120") }, []string{"BlixardVMAtRisk"}},
		{"a VM with copies waits by its spec", func(w scraped) { w.setOnAllNodes(`blixard_vm_at_risk{vm="db",reason="Waits"}`, "1x120") }, nil},
		{"a host's VMs would fit nowhere", func(w scraped) { w.setOnAllNodes(`blixard_critical_nodes{effect="NoHost"}`, "1x120") }, []string{"BlixardCriticalNodes"}},
		{"the only host is critical", func(w scraped) {
			w.setOnAllNodes(`blixard_nodes{state="ready"}`, "1x120")
			w.setOnAllNodes(`blixard_critical_nodes{effect="NoQuorum"}`, "1x120")
		}, nil},
		{"a copy fails", func(w scraped) { w.setOnAllNodes(`blixard_volume_copies{state="failed"}`, "1x120") }, []string{"BlixardCopiesFail"}},
		{"a copy differs", func(w scraped) {
			w.setOnAllNodes(`blixard_volume_differing_bytes{node="n2",volume="data"}`, "4096x120")
		}, []string{"BlixardCopiesDiffer"}},
		{"a backup fails", func(w scraped) {
			w.setOnAllNodes(`blixard_backup_problem{subject="vm/db",type="BackupFailed"}`, "1x120")
		}, []string{"BlixardBackupProblem"}},
		{"an action fails", func(w scraped) {
			w.setOnAllNodes(`blixard_domain_certificate_problem{domain="shop.org",reason="PortClosed"}`, "1x120")
		}, []string{"BlixardDomainCertificateMissing"}},
		{"a renewal fails", func(w scraped) {
			w.setOnAllNodes(`blixard_domain_certificate_problem{domain="shop.org",reason="Expiring"}`, "1x120")
			w.setOnAllNodes(`blixard_domain_certificate_expiry_timestamp_seconds{domain="shop.org"}`, "900000x120")
		}, []string{"BlixardDomainCertificateExpiring"}},
	} {
		w := scraped{}
		for series, values := range map[string]string{
			"up": "1x120", "blixard_cluster_member": "1x120", "blixard_raft_quorum": "1x120", "blixard_host_lease_granted": "1x120",
			"blixard_raft_applied_index": "50000+10x120", "blixard_host_lease_late_renewals_total": "0x120", "blixard_host_orphaned_disk_bytes": "0x120",
			`blixard_volume_copies{state="failed"}`: "0x120", `blixard_volume_copies{state="ready"}`: "4x120",
			`blixard_nodes{state="lost"}`: "0x120", `blixard_nodes{state="ready"}`: "3x120",
			`blixard_vms{phase="unreachable"}`: "0x120", `blixard_vms_waiting{reason="NoHostFits"}`: "0x120",
			`blixard_host_allocated_vcpus{node="n1"}`: "4x120", `blixard_host_capacity_vcpus{node="n1"}`: "8x120",
		} {
			w.setOnAllNodes(series, values)
		}
		test.world(w)
		var fires []string
		for _, r := range rules {
			list := w.firingAlerts(t, r)
			fires = append(fires, list...)
			fired[r.Alert] = fired[r.Alert] || len(list) > 0
		}
		slices.Sort(fires)
		if !slices.Equal(fires, test.want) {
			t.Errorf("%s: these fire: %q, want %q", test.name, fires, test.want)
		}
	}
	for _, r := range rules {
		if !fired[r.Alert] {
			t.Errorf("%s: no test shows that it fires", r.Alert)
		}
	}
}

// scraped maps the series of the nodes n1, n2 and n3 to their samples, one per 30 seconds of an
// hour.
type scraped map[string][]float64

var staleMarker = math.Float64frombits(promvalue.StaleNaN)

// setSeries sets a series, in the notation of promtool: 0+1x120.
func (w scraped) setSeries(series, values string) {
	_, list, err := promQL.ParseSeriesDesc(series + " " + values)
	if err != nil {
		panic(fmt.Sprintf("%s %s: %v", series, values, err))
	}
	samples := make([]float64, len(list))
	for i, v := range list {
		samples[i] = v.Value
	}
	w[series] = samples
}

func seriesOf(series, node string) string {
	name, labels, _ := strings.Cut(strings.TrimSuffix(series, "}"), "{")
	return strings.TrimSuffix(fmt.Sprintf(`%s{job="blixard",instance="%s",%s`, name, node, labels), ",") + "}"
}

// setOnAllNodes sets a series of each node.
func (w scraped) setOnAllNodes(series, values string) {
	for _, node := range []string{"n1", "n2", "n3"} {
		w.setSeries(seriesOf(series, node), values)
	}
}

// setOnUpNodes changes a series of each node that is up.
func (w scraped) setOnUpNodes(series, values string) {
	for _, node := range []string{"n1", "n2", "n3"} {
		if w[seriesOf("up", node)][120] == 1 {
			w.setSeries(seriesOf(series, node), values)
		}
	}
}

func (w scraped) takeDown(nodes ...string) {
	for _, node := range nodes {
		w.downAt(node, 20)
	}
}

// downAt takes a node down at a sample: its series become stale, and up is 0.
func (w scraped) downAt(node string, at int) {
	for series, samples := range w {
		for i := at; i < len(samples) && strings.Contains(series, `instance="`+node+`"`); i++ {
			samples[i] = staleMarker
			if strings.HasPrefix(series, "up{") {
				samples[i] = 0
			}
		}
	}
}

const scrapeInterval = 30 * time.Second

// firingAlerts returns the alerts of a rule that fire at the end of the hour, each with its
// instance.
func (w scraped) firingAlerts(t *testing.T, r alertRule) (list []string) {
	t.Helper()
	hold, err := model.ParseDuration(r.For)
	if err != nil {
		t.Fatal(err)
	}
	engine := promql.NewEngine(promql.EngineOpts{MaxSamples: 1 << 20, Timeout: time.Minute})
	defer engine.Close()
	end := time.Unix(0, 0).Add(120 * scrapeInterval)
	q, err := engine.NewRangeQuery(context.Background(), w, nil, r.Expr, end.Add(-time.Duration(hold)), end, scrapeInterval)
	if err != nil {
		t.Fatalf("%s: %v", r.Alert, err)
	}
	defer q.Close()
	m, err := q.Exec(context.Background()).Matrix()
	if err != nil {
		t.Fatalf("%s: %v", r.Alert, err)
	}
	for _, s := range m {
		if len(s.Floats) == int(time.Duration(hold)/scrapeInterval)+1 { // true for the whole "for" period
			list = append(list, strings.TrimSpace(r.Alert+" "+s.Metric.Get("instance")))
		}
	}
	return list
}

// Querier lets PromQL select from the scraped series, regardless of the time range.
func (w scraped) Querier(_, _ int64) (promstorage.Querier, error) {
	return &promstorage.MockQuerier{SelectMockFunction: func(_ bool, _ *promstorage.SelectHints, match ...*labels.Matcher) promstorage.SeriesSet {
		set := &seriesSet{}
		for _, series := range slices.Sorted(maps.Keys(w)) {
			l, err := promQL.ParseMetric(series)
			if err != nil {
				panic(err)
			}
			if slices.ContainsFunc(match, func(m *labels.Matcher) bool { return !m.Matches(l.Get(m.Name)) }) {
				continue
			}
			points := make([]promql.FPoint, len(w[series]))
			for i, v := range w[series] {
				points[i] = promql.FPoint{T: int64(i) * scrapeInterval.Milliseconds(), F: v}
			}
			set.list = append(set.list, promql.NewStorageSeries(promql.Series{Metric: l, Floats: points}))
		}
		return set
	}}, nil
}

type seriesSet struct {
	list []promstorage.Series
	at   int
}

func (s *seriesSet) Next() bool                        { s.at++; return s.at <= len(s.list) }
func (s *seriesSet) At() promstorage.Series            { return s.list[s.at-1] }
func (s *seriesSet) Err() error                        { return nil }
func (s *seriesSet) Warnings() annotations.Annotations { return nil }

// fillVolume uses 95% of the bytes or the inodes of a volume.
func (w scraped) fillVolume(unit, hasWriter string) {
	w.setOnAllNodes("blixard_volume_used_"+unit+`{volume="data",partition="0"}`, "95x120")
	w.setOnAllNodes("blixard_volume_available_"+unit+`{volume="data",partition="0"}`, "5x120")
	w.setOnAllNodes(`blixard_volume_has_writer{volume="data"}`, hasWriter)
}
