package failure

import (
	"crypto/x509"
	"errors"
	"fmt"
	"time"
)

// ClockAdvice is the next step if the clocks of two machines disagree.
const ClockAdvice = "correct the wrong clock, for example with 'sudo timedatectl set-ntp true', and repeat the command"

// ClockText returns a time as messages about clocks show it.
func ClockText(t time.Time) string { return t.UTC().Format("2006-01-02 15:04 UTC") }

// explainClock rewrites f if err is about the dates of a server's certificate. Servers renew their
// certificates by themselves, so the usual cause is a clock.
func explainClock(f *Failure, err error) {
	invalid, ok := errors.AsType[x509.CertificateInvalidError](err)
	if !ok || invalid.Reason != x509.Expired {
		return
	}

	f.What = "the clock of this machine or of the server is wrong"
	f.Why = fmt.Sprintf("the clock here shows %s, and the server's certificate is valid from %s until %s",
		ClockText(time.Now()), ClockText(invalid.Cert.NotBefore), ClockText(invalid.Cert.NotAfter))
	f.Next = ClockAdvice

	if invalid.Cert.IsCA {
		f.What = "the cluster's CA is not valid now"
		f.Next = "if the clock is right, run 'blixard cluster ca replace' on a server"
	}
}
