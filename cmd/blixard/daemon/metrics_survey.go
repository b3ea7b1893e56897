package daemon

import (
	"github.com/blixard/blixard/rpc/backend"
)

var (
	descCritical = newDesc("critical_nodes", "Nodes whose loss the cluster would not survive, by the effect of the loss: "+
		"NoQuorum, NoHost (for a VM), Waits (a VM stays there) or NoAddress (a floating address or one of its ports is lost).", "effect")
	descSurveyAge = newDesc("critical_nodes_age_seconds", "Age of the state from which blixard_critical_nodes was computed, or 0 if it is current.")
)

// collectSurvey reports the result of 'cluster rehearse --lose any'. A large cluster has none at the first scrape.
func collectSurvey(survey *backend.SurveyResult, gauge gaugeFunc) {
	if survey == nil {
		return
	}

	gauge(descCritical, float64(len(survey.NoQuorum)), "NoQuorum")
	gauge(descCritical, float64(len(survey.NoHost)), "NoHost")
	gauge(descCritical, float64(len(survey.Waits)+len(survey.Awaited)), "Waits")
	gauge(descCritical, float64(len(survey.NoAddress)), "NoAddress")
	gauge(descSurveyAge, survey.Age.Seconds())
}
