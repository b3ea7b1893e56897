package caddy

import (
	"bytes"
	"cmp"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
)

const (
	seeLog = "see 'blixard logs --project " + bootspec.IngressProject + "'"
	// nextOrder describes the limit in package dns.
	nextOrder = "the ingress orders again within 20 minutes, and sooner after a change of the name's addresses"
)

// statusOf describes the certificate of a domain, which may be nil. failure is the error of its last order, or empty.
func statusOf(name string, certificate *x509.Certificate, failure string, now time.Time) *blixardv1.DomainStatus {
	if certificate != nil {
		status := judgeExpiry(name, certificate, failure, now)
		status.Issuer = excerpt(cmp.Or(certificate.Issuer.CommonName, certificate.Issuer.String()))
		status.StartTime = timestamppb.New(certificate.NotBefore)
		status.ExpireTime = timestamppb.New(certificate.NotAfter)
		return status
	}

	status := problem(vocab.DomainOrdering, "its order has not ended yet", "wait a minute, or "+seeLog+"; after a failure, "+nextOrder)
	if bootspec.IsWildcard(name) {
		status = problem(vocab.DomainWildcard, "the ingress orders none for a wildcard", "bring your own: 'blixard ingress enable --certificate SECRET'")
	} else if failure != "" {
		status = explainFailure(failure)
		status.Advice += "; " + nextOrder
	}
	status.Message = name + " has no certificate: " + status.Message
	return status
}

// judgeExpiry finds a certificate that should have been replaced. Caddy renews one with a third of its lifetime left.
func judgeExpiry(name string, certificate *x509.Certificate, failure string, now time.Time) *blixardv1.DomainStatus {
	const day = 24 * time.Hour
	left := certificate.NotAfter.Sub(now)
	if left > min(certificate.NotAfter.Sub(certificate.NotBefore)/6, 21*day) {
		return &blixardv1.DomainStatus{}
	}

	const advice = "if it is your own, replace it with 'blixard ingress enable --certificate SECRET'; otherwise " + seeLog
	status := problem(vocab.DomainExpiring, fmt.Sprintf("the certificate of %s expires in %.1f days", name, left.Hours()/24), advice)
	if left <= 0 {
		status = problem(vocab.DomainExpired, "the certificate of "+name+" has expired", advice)
	}
	if failure != "" {
		cause := explainFailure(failure)
		status.Message += ": " + cause.Message
		status.Advice = cause.Advice
	}
	return status
}

// problemType finds the type and the detail of an error of the CA (RFC 8555, section 6.7).
var problemType = regexp.MustCompile(`urn:ietf:params:acme:error:(\w+)[ -]*(.*)`)

// dnsChallengeError matches if Caddy could not create the TXT record, or could not see it.
var dnsChallengeError = regexp.MustCompile(`presenting for challenge|DNS01Solver`)

func explainFailure(failure string) *blixardv1.DomainStatus {
	match := problemType.FindStringSubmatch(failure)
	if match == nil && dnsChallengeError.MatchString(failure) {
		return problem(vocab.DomainRefused, "the DNS challenge has failed ("+excerpt(failure)+")",
			"check the provider and its secret in the lines of 'blixard ingress enable --global-config'")
	}
	if match == nil {
		return problem(vocab.DomainCAUnreachable, "the ingress can't use the CA ("+excerpt(failure)+")",
			"check that VMs reach the CA, and trust its URL; without the internet, use 'blixard ingress enable --ca internal'")
	}

	kind := match[1]
	detail := " (" + excerpt(kind+": "+match[2]) + ")"
	if strings.Contains(match[2], "could not resolve") { // some CAs count that as a failed connection
		kind = "dns"
	}

	switch kind {
	case "dns", "unauthorized", "incorrectResponse", "tls":
		return problem(vocab.DomainNameElsewhere, "the name does not point to this cluster"+detail,
			"set all its A and AAAA records to the cluster's public address")
	case "connection":
		return problem(vocab.DomainPortClosed, "port 80 is closed at the address of the name"+detail,
			"check that address, and open port 80 in your router and firewalls; without a public port, use 'blixard ingress enable --ca internal'")
	}
	return problem(vocab.DomainRefused, "the CA has refused"+detail,
		"correct what the CA names, or choose another one with 'blixard ingress enable --ca URL'")
}

// withoutAnswer returns a copy of a good status for a site whose program has not answered.
func withoutAnswer(name string, good *blixardv1.DomainStatus, err error) *blixardv1.DomainStatus {
	status := problem(vocab.DomainNoAnswer, fmt.Sprintf("the program of %s does not answer: %v", name, err),
		"check that it runs, and serves plain HTTP at 0.0.0.0 and the port of the domain")
	proto.Merge(status, good)
	return status
}

func problem(reason vocab.DomainReason, message, advice string) *blixardv1.DomainStatus {
	return &blixardv1.DomainStatus{Reason: string(reason), Message: message, Advice: advice}
}

// excerpt limits a text of the guest.
func excerpt(text string) string { return strings.ToValidUTF8(fmt.Sprintf("%.300s", text), "?") }

// orderResults returns the error of the last order of each name in Caddy's log. That is empty after a success, and absent
// during an order.
func orderResults(log []byte) map[string]string {
	results := map[string]string{}
	failures := map[string]string{} // the last one of each name, also during an order
	var begun []string
	for line := range bytes.Lines(log) {
		var entry struct {
			Msg, Identifier, Error string
			Problem                struct{ Type, Detail string } // in place of Error, in newer versions
		}
		begin := max(bytes.IndexByte(line, '{'), 0) // after the mark of standard error
		if json.NewDecoder(bytes.NewReader(line[begin:])).Decode(&entry) != nil {
			continue
		}

		if strings.Contains(entry.Error, noRetries+"/") { // a repetition has ended before it became an order
			if failure := failures[entry.Identifier]; failure != "" {
				results[entry.Identifier] = failure
			}
			continue
		}

		switch entry.Msg {
		case "validating authorization":
			results[entry.Identifier] = cmp.Or(entry.Error, entry.Problem.Type+" - "+entry.Problem.Detail)
		case "could not get certificate from issuer":
			if hidesCause := strings.Contains(entry.Error, "no solvers available"); !hidesCause || results[entry.Identifier] == "" {
				results[entry.Identifier] = entry.Error
			}
		case "certificate obtained successfully", "certificate renewed successfully":
			results[entry.Identifier] = ""
		case "obtaining certificate":
			failures[entry.Identifier] = cmp.Or(results[entry.Identifier], failures[entry.Identifier])
			delete(results, entry.Identifier)
			begun = append(begun, entry.Identifier)
		case "HTTP request failed; retrying": // names no domain, and all open orders wait for it
			for _, name := range begun {
				if _, hasEnded := results[name]; !hasEnded {
					results[name] = entry.Error
				}
			}
			begun = nil
		}
	}
	return results
}

// StartError returns the first error in the output of a trial that has failed.
func StartError(log string) string {
	for line := range strings.Lines(log) {
		var entry struct{ Level, Msg string }
		if json.Unmarshal([]byte(line), &entry) != nil {
			return excerpt(strings.TrimPrefix(strings.TrimSpace(line), "Error: "))
		}
		if entry.Level == "fatal" {
			return excerpt(entry.Msg)
		}
	}
	return "it has ended without a message"
}
