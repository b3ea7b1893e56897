package daemon

import blixardv1 "github.com/blixard/blixard/proto/blixard/v1"

var (
	descDomainExpiry  = newDesc("domain_certificate_expiry_timestamp_seconds", "When the certificate of a domain expires.", "domain")
	descDomainProblem = newDesc("domain_certificate_problem", "1 for each domain whose certificate is missing or overdue.", "domain", "reason")
)

// collectDomains reports the certificates of the ingress.
func collectDomains(statuses map[string]*blixardv1.DomainStatus, gauge gaugeFunc) {
	for name, status := range statuses {
		if status.ExpireTime != nil {
			gauge(descDomainExpiry, float64(status.ExpireTime.Seconds), name)
		}
		if status.Reason != "" {
			gauge(descDomainProblem, 1, name, status.Reason)
		}
	}
}
