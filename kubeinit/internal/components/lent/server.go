package lent

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/ownership"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// Files on a lent server. They are removed with the journal.
const (
	stateDir        = journal.Dir + "/lent"
	settingsFile    = stateDir + "/settings.json"
	credentialsFile = stateDir + "/credentials.json"
)

// Settings are what a lent server remembers: its Config, and the owner's choices.
type Settings struct {
	Config Config `json:"config"`
	CA     []byte `json:"ca"`
	// Invitation is the ID of the invitation that the server joined with.
	Invitation string    `json:"invitation"`
	Limits     Resources `json:"limits"`
	// Bundle is the absolute path of the bundle, if the cluster is installed from a bundle.
	Bundle string `json:"bundle,omitempty"`
	// KeepContainerd leaves containerd's configuration to the owner.
	KeepContainerd bool `json:"keepContainerd,omitempty"`
	// Left says that the cluster no longer has the node, and only the rollback remains.
	Left bool `json:"left,omitempty"`
}

// ReadSettings reads the settings of a lent server. It returns nil if the server is not lent.
func ReadSettings(ctx context.Context, h host.Host) (*Settings, error) {
	text, err := h.ReadFile(ctx, settingsFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	s, err := decode(text, func(s *Settings) *Config { return &s.Config })
	if err != nil {
		return nil, fmt.Errorf("%s: %w", settingsFile, err)
	}
	return s, nil
}

// Write stores the settings with mode 0600, because the site's HTTP proxy in the Config may have a password.
func (s *Settings) Write(ctx context.Context, h host.Host) error {
	return h.WriteFile(ctx, settingsFile, encode(s), 0o600)
}

// ReadCredentials returns what Redemption has stored. The error matches fs.ErrNotExist before that, and
// after ForgetCredentials.
func ReadCredentials(ctx context.Context, h host.Host) (c Credentials, err error) {
	text, err := h.ReadFile(ctx, credentialsFile)
	if err == nil && json.Unmarshal(text, &c) != nil {
		err = fmt.Errorf("%s is damaged", credentialsFile)
	}
	return c, err
}

// ForgetCredentials removes the invitation's credentials from the server. They are not needed once the kubelet has its own.
func ForgetCredentials(ctx context.Context, h host.Host) error { return h.Remove(ctx, credentialsFile) }

// Redeemed reports whether the server has credentials: either the credentials from its invitation, or the kubelet's own.
func Redeemed(ctx context.Context, h host.Host) (bool, error) {
	for _, file := range []string{credentialsFile, ownership.KubeletConf} {
		if _, err := h.Stat(ctx, file); !errors.Is(err, fs.ErrNotExist) {
			return err == nil, err
		}
	}
	return false, nil
}

// Redemption is the action that exchanges an invitation for the kubelet's credentials. The credentials are in the Secret of
// the invitation's token. To spend the token is to delete that Secret, so that no other server can use the invitation.
type Redemption struct{ *Redeemer }

// String is the title of the step.
func (Redemption) String() string { return "invitation" }

// Observe looks for credentials.
func (r Redemption) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	if done, err := Redeemed(ctx, h); done || err != nil {
		return nil, err
	}
	return []phase.Change{{What: r.String(), To: "exchanged for the kubelet's certificate; it cannot be used again"}}, nil
}

// reachWait is how long the API may be unreachable: meshd may have just started.
const reachWait = 45 * time.Second

// Apply fetches and stores the credentials, and then spends the token. In this order, a crash cannot lose the credentials.
// If the token cannot be spent, Apply removes the credentials again.
func (r Redemption) Apply(ctx context.Context, h host.Host, _ func(string)) error {
	var c Credentials
	var refusal error
	pollErr := kube.Poll(ctx, reachWait, func() (err error) {
		c, err = r.Fetch(ctx)
		if errors.Is(err, ErrRefused) { // a refusal is final, so it ends the polling
			refusal = err
			return nil
		}
		return err
	})
	if pollErr != nil || refusal != nil {
		return errors.Join(pollErr, refusal)
	}
	if err := h.WriteFile(ctx, credentialsFile, encode(c), 0o600); err != nil {
		return err
	}
	if err := r.Spend(ctx); err != nil {
		return errors.Join(err, ForgetCredentials(context.WithoutCancel(ctx), h))
	}
	return nil
}

// Verify reads the credentials.
func (Redemption) Verify(ctx context.Context, h host.Host) error {
	_, err := ReadCredentials(ctx, h)
	return err
}

// Undo does nothing: the credentials are removed with the journal.
func (Redemption) Undo(context.Context, host.Host) error { return nil }
