package daemon

import (
	"slices"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/blixard/blixard/rpc/backend"
)

var (
	descCritical  = newDesc("critical_nodes", "Nodes whose loss the cluster would not survive, by the effect of the loss.", "effect")
	descSurveyAge = newDesc("critical_nodes_age_seconds", "Age of the state from which blixard_critical_nodes was computed, or 0 if it is current.")
)

// collectSurvey reports the result of 'rehearse --lose any'. A large cluster has none at the first scrape.
func collectSurvey(r *backend.SurveyResult, gauge func(*prometheus.Desc, float64, ...string)) {
	if r == nil {
		return
	}
	waits := slices.Concat(r.Waits, r.Awaited)
	for effect, nodes := range map[string][]string{"NoQuorum": r.NoQuorum, "NoHost": r.NoHost, "Waits": waits, "NoAddress": r.NoAddress} {
		gauge(descCritical, float64(len(nodes)), effect)
	}
	gauge(descSurveyAge, r.Age.Seconds())
}
