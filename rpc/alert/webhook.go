package alert

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/resource"
)

const maxURLBytes = 4096

var webhookClient = &http.Client{
	Timeout: 10 * time.Second,
	// A redirect turns the POST into a GET, which would succeed without the message.
	CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
}

// IsWebhookURL reports whether Post can use an address.
func IsWebhookURL(address string) bool {
	parsed, err := url.Parse(address)
	if err != nil || len(address) > maxURLBytes || parsed.Hostname() == "" {
		return false
	}
	return parsed.Scheme == "http" || parsed.Scheme == "https"
}

// Post sends a message as JSON, and returns nil if the receiver responds with a status of 2xx within 10 s. An error has
// neither the path nor the user of the address, because those are often secret.
func Post(ctx context.Context, address string, message *blixardv1.WebhookMessage) error {
	body, err := protojson.Marshal(message)
	if err != nil {
		return fmt.Errorf("encode the message: %w", err)
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, address, bytes.NewReader(body))
	if err != nil {
		return withoutURL(err)
	}
	request.Header.Set("Content-Type", "application/json")

	response, err := webhookClient.Do(request)
	if err != nil {
		return withoutURL(err)
	}
	defer response.Body.Close()
	if response.StatusCode/100 != 2 {
		return fmt.Errorf("the response has the status %d %s", response.StatusCode, http.StatusText(response.StatusCode))
	}
	return nil
}

func withoutURL(err error) error {
	if withURL, ok := errors.AsType[*url.Error](err); ok {
		return withURL.Err
	}
	return err
}

// forWebhook returns the message for the alerts of a notification. The readers of a chat have no role in the cluster, so
// they get only what a viewer reads. The cause of a failed health check, for example, may quote a URL with a token.
func forWebhook(clusterID string, notification *blixardv1.WebhookMessage) *blixardv1.WebhookMessage {
	message := &blixardv1.WebhookMessage{ClusterId: clusterID}
	for _, alert := range notification.Firing {
		message.Firing = append(message.Firing, resource.Reduce(alert))
	}
	for _, alert := range notification.Resolved {
		message.Resolved = append(message.Resolved, resource.Reduce(alert))
	}
	message.Text = describe(message)
	return message
}

// maxTextBytes leaves room for the last line below the 2,000 characters that some chat services accept.
const maxTextBytes = 1900

// describe returns the text of a message, with two lines for each alert that fits.
func describe(notification *blixardv1.WebhookMessage) string {
	var lines []string
	for _, alert := range notification.Firing {
		// A guest can influence a message, and must not add a line of its own, which could pass for the advice.
		message := strings.Join(strings.Fields(alert.Message), " ")
		lines = append(lines, fmt.Sprintf("%s: %.200s.\nNext: %.600s.", alert.Type, message, strings.ReplaceAll(alert.Advice, "\n", " ")))
	}
	for _, alert := range notification.Resolved {
		lines = append(lines, fmt.Sprintf("Resolved: %s of %s.", alert.Type, alert.Subject))
	}

	text := "Blixard cluster " + notification.ClusterId
	for i, line := range lines {
		if len(text)+len(line) > maxTextBytes {
			return fmt.Sprintf("%s\nAnd %d more: see 'blixard alert list'.", text, len(lines)-i)
		}
		text += "\n" + line
	}
	return text
}
