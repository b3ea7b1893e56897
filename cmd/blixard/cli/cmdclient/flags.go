package cmdclient

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/alecthomas/kong"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient/contexts"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
)

// Flags are the flags of every command.
type Flags struct {
	Server    []string       `env:"BLIXARD_SERVER" placeholder:"ADDRESS" help:"${server_help}"`
	Context   string         `name:"context" env:"BLIXARD_CONTEXT" placeholder:"NAME" help:"${context_help}"`
	TLSCert   string         `name:"tls-cert" env:"BLIXARD_TLS_CERT" placeholder:"FILE" help:"Client certificate file (PEM)." predictor:"file"`
	TLSKey    string         `name:"tls-key" env:"BLIXARD_TLS_KEY" placeholder:"FILE" help:"Private key file for --tls-cert (PEM)." predictor:"file"`
	TLSCA     string         `name:"tls-ca" env:"BLIXARD_TLS_CA" placeholder:"FILE" help:"CA certificate file (PEM)." predictor:"file"`
	Output    string         `short:"o" default:"table" help:"Output format: table, wide, json, yaml or name."`
	Timeout   *time.Duration `env:"BLIXARD_TIMEOUT" placeholder:"2m" help:"Maximum time to wait (default 2m, or 1h if Nix builds the VM)."`
	RequestID string         `name:"request-id" placeholder:"ID" help:"Retry a failed change with the id from its error. The change is made at most once."`
	Wait      bool           `negatable:"" default:"true" help:"Wait until the operation is complete."`
	Yes       bool           `short:"y" help:"Answer yes to all questions."`
}

// LongHelp has the help texts that don't fit in the line of their flag.
var LongHelp = kong.Vars{
	"server_help":  "Cluster node: HOST:PORT or unix:///PATH (default: the node of this machine). Repeat to add fallbacks.",
	"context_help": "Context to use (default: the API token in BLIXARD_TOKEN, or the current context).",
}

// TimeLimit returns --timeout, or its default.
func (f *Flags) TimeLimit() time.Duration {
	if f.Timeout == nil {
		return defaultTimeout
	}
	return *f.Timeout
}

// ParseServers validates the values of --server, and adds the default port where it is missing.
func ParseServers(given []string) ([]string, error) {
	var list []string
	for _, text := range given {
		text = strings.TrimSpace(text)
		if text == "" {
			continue
		}
		address, err := parseServer(text)
		if err != nil {
			return nil, err
		}
		list = append(list, address)
	}

	if len(list) == 0 {
		return nil, failure.Usagef("--server is empty: want HOST:PORT, such as 10.0.0.1:%s", client.DefaultPort)
	}
	return list, nil
}

// parseServer parses unix:///PATH or HOST[:PORT].
func parseServer(text string) (string, error) {
	if path, isSocket := strings.CutPrefix(text, client.UnixScheme); isSocket {
		if !filepath.IsAbs(path) {
			return "", failure.Usagef("--server %s: want unix:///PATH, with an absolute path", text)
		}
		return text, nil
	}

	host, port, err := net.SplitHostPort(text)
	if err != nil {
		host = strings.Trim(text, "[]")
		port = client.DefaultPort
	}

	number, err := strconv.ParseUint(port, 10, 16)
	hasValidPort := err == nil && number != 0
	if !hasValidPort || strings.ContainsAny(host, "/ ") {
		return "", failure.Usagef("--server %s: want HOST:PORT, such as 10.0.0.1:%s", text, client.DefaultPort)
	}
	return net.JoinHostPort(host, port), nil
}

// OutputDir returns the absolute path of the directory in -o.
func (f *Flags) OutputDir() (string, error) {
	if output.Format(f.Output) == output.FormatTable {
		return "", failure.Usagef("the output directory is missing: -o DIR")
	}

	dir, err := filepath.Abs(f.Output)
	if err != nil {
		return "", fmt.Errorf("resolve the output directory %s: %w", f.Output, err)
	}
	return dir, nil
}

// checkTLSComplete returns an error if only some of the --tls flags are set.
func (f *Flags) checkTLSComplete() error {
	hasAll := f.TLSCert != "" && f.TLSKey != "" && f.TLSCA != ""
	hasNone := f.TLSCert == "" && f.TLSKey == "" && f.TLSCA == ""
	if hasAll || hasNone {
		return nil
	}
	return &failure.Failure{
		Code: failure.ExitUsage,
		What: "--tls-cert, --tls-key and --tls-ca are needed together",
		Next: "with BLIXARD_TOKEN or a context, which identify the CA themselves, leave out those flags, " +
			"and unset BLIXARD_TLS_CA, BLIXARD_TLS_CERT and BLIXARD_TLS_KEY; with a client certificate, set all three",
	}
}

// credentials returns what a command shows to servers, and the servers that belong to that. The first
// of these counts: the --tls flags, --context, BLIXARD_TOKEN, the current context. The node of this
// machine needs no credentials, so both results are nil for it.
func (f *Flags) credentials(node Demand) (*mtls.TLS, []string, error) {
	if node.NoInit && len(f.Server) == 0 {
		return nil, nil, nil
	}

	if err := f.checkTLSComplete(); err != nil {
		return nil, nil, err
	}
	tls, err := mtls.LoadTLS(f.TLSCert, f.TLSKey, f.TLSCA)
	if err != nil {
		return nil, nil, failure.Usagef("%v", err)
	}
	if tls != nil {
		return tls, nil, nil
	}

	if text := os.Getenv("BLIXARD_TOKEN"); text != "" && f.Context == "" {
		token, err := mtls.ParseToken(text)
		if err != nil {
			return nil, nil, failure.Usagef("BLIXARD_TOKEN: %v", err)
		}
		return token.TLS(), contexts.Open().TokenServers(token), nil
	}
	return f.credentialsOfContext()
}

// credentialsOfContext is credentials for --context, which it sets to the current context if it is missing.
func (f *Flags) credentialsOfContext() (*mtls.TLS, []string, error) {
	store := contexts.Open()
	if f.Context == "" {
		f.Context = store.Current()
	}
	if f.Context == contexts.Local {
		return nil, nil, nil
	}

	login, err := store.Read(f.Context)
	if err != nil {
		return nil, nil, err
	}
	tls, err := mtls.Open(store.Path(f.Context))
	return tls, login.Servers, err
}
