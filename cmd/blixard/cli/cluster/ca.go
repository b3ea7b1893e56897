package cluster

import (
	"cmp"
	"errors"
	"os"
	"strings"
	"unicode/utf8"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
)

type caCmd struct {
	Show        caShowCmd        `cmd:"" default:"withargs" help:"Print the certificate of the CA."`
	Fingerprint caFingerprintCmd `cmd:"" help:"Print the fingerprint of the CA."`
	Replace     caReplaceCmd     `cmd:"" help:"Replace the CA and secrets.key. VMs keep running; all tokens are revoked."`
}

type caShowCmd struct{}

func (c *caShowCmd) Run(s *session.Session) error {
	r, err := s.API.Access.GetAuthority(s.Context(), &blixardv1.GetAuthorityRequest{})
	if err != nil {
		return err
	}
	return s.PrintText(r, "ca", r.Certificate)
}

type caFingerprintCmd struct{}

func (c *caFingerprintCmd) Run(s *session.Session) error {
	r, err := s.API.Access.GetAuthority(s.Context(), &blixardv1.GetAuthorityRequest{})
	if err != nil {
		return err
	}
	return s.PrintText(r, "ca", r.Fingerprint+"\n")
}

type caReplaceCmd struct {
	CA string `name:"ca" placeholder:"FILE" help:"PEM file with the certificate and the key of your own CA (default: a new CA)." predictor:"file"`
}

func (c *caReplaceCmd) Run(s *session.Session) error {
	ca, err := ReadCA(c.CA)
	if err != nil {
		return err
	}
	if !strings.HasPrefix(s.Flags.Server[0], client.UnixScheme) {
		return &failure.Failure{Code: failure.ExitUsage, What: "the CA can only be replaced on a node",
			Why:  "this client would not accept the servers afterwards",
			Next: "run 'blixard --context local cluster ca replace' on a server"}
	}
	if err := s.Confirm("Replace the CA and secrets.key? All tokens are revoked, and each user must trust the new CA."); err != nil {
		return err
	}
	r, err := s.API.Access.ReplaceAuthority(s.Context(), &blixardv1.ReplaceAuthorityRequest{Ca: ca})
	if err != nil {
		return err
	}
	steps, err := stepsAfterNewKeys(s, r, "a former server")
	if err != nil {
		return err
	}
	return s.PrintText(r, "ca", "The cluster has a new CA, valid until "+output.Date(r.ExpireTime)+", and a new secrets.key.\n"+steps)
}

// ReadCA returns the content of the file in --ca, or "" without one.
func ReadCA(file string) (string, error) {
	if file == "" {
		return "", nil
	}
	b, err := os.ReadFile(file)
	if err != nil || len(b) == 0 || !utf8.Valid(b) {
		return "", failure.Usagef("--ca: %v", cmp.Or(err, errors.New(file+" is not a PEM file")))
	}
	return string(b), nil
}
