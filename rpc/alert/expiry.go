package alert

import (
	"crypto/x509"
	"fmt"
	"time"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/condition"
)

// The certificate of a user has no alert. Each command renews it when that is due, and servers accept the key at any date.

const day = 24 * time.Hour

// How long before its end each kind has an alert.
const (
	tokenWarning = 14 * day
	// A node tries to renew its certificate from 30 days before the end.
	nodeWarning = 21 * day
	// Each user must trust a new CA, and each token must be replaced.
	caWarning = 90 * day
)

// OfExpiry returns the alerts about the API tokens, the CA and the certificates of nodes, at the time now.
func OfExpiry(view *cluster.State, report condition.Report, now time.Time) (alerts []*blixardv1.Alert) {
	for _, token := range view.Tokens() {
		warnAt, isWatched := TokenWarningTime(token)
		if !isWatched || now.Before(warnAt) {
			continue
		}
		alerts = append(alerts, &blixardv1.Alert{
			Type:    tokenExpiring,
			Subject: "token/" + token.Name,
			Message: "the token " + token.Name + " " + describeEnd(token.ExpireTime.AsTime(), now),
			Advice:  "give its program a new one from 'blixard token create NAME', and then run 'blixard token revoke " + token.Name + "'",
		})
	}

	for node := range view.Nodes {
		end, isKnown := report.Certificates[node.Id]
		if !isKnown || node.Lost || end.Sub(now) > nodeWarning {
			continue
		}
		alerts = append(alerts, &blixardv1.Alert{
			Type:    nodeCertificateExpiring,
			Subject: "node/" + node.Name,
			Message: "the certificate of " + node.Name + " was not renewed, and " + describeEnd(end, now),
			Advice:  "check the clock and the disk of " + node.Name + "; the log of its daemon has the cause",
		})
	}

	ca, err := x509.ParseCertificate(view.Authority().GetCertificate()) // a simulated cluster has none
	if err == nil && ca.NotAfter.Sub(now) <= caWarning {
		alerts = append(alerts, &blixardv1.Alert{
			Type:    caExpiring,
			Subject: "cluster",
			Message: "the CA of the cluster " + describeEnd(ca.NotAfter, now) + ", and users can't connect after its end",
			Advice:  "run 'blixard cluster ca replace'",
		})
	}
	return alerts
}

// TokenWarningTime returns when the alert about a token begins: 14 days before its end, but not before the last quarter of
// its life. isWatched is false for an invitation and for a token of less than a day, which are meant to expire.
func TokenWarningTime(token *logv1.Token) (warnAt time.Time, isWatched bool) {
	lifetime := time.Duration(token.LifetimeMs) * time.Millisecond
	warnAt = token.ExpireTime.AsTime().Add(-min(tokenWarning, lifetime/4))
	return warnAt, token.Kind == logv1.TokenKind_TOKEN_KIND_API && lifetime >= day
}

func describeEnd(end, now time.Time) string {
	date := end.UTC().Format("2006-01-02 15:04 MST")
	switch left := end.Sub(now); {
	case left < 0:
		return "has expired at " + date
	case left < 2*day:
		return "expires at " + date
	default:
		return fmt.Sprintf("expires in %d days, at %s", left/day, date)
	}
}
