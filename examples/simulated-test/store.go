// Package simulated shows how to test a distributed program with package meshtest: in virtual time and without privileges.
//
// The program is a replicated key-value store without a leader. Each key is a linearizable register, after Attiya, Bar-Noy
// and Dolev (1995). An operation reads from a majority of the replicas, and then writes to a majority.
package simulated

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/meshnet"
)

const (
	logFile = "log"
	// callTimeout bounds a request to another replica.
	callTimeout = 2 * time.Second
)

// Disk has the files of a replica. meshtest.Disk implements it, and a real program would use package os.
type Disk interface {
	ReadFile(name string) ([]byte, error)
	Append(name string, b []byte) error
	Sync() error
}

// entry is the value of a key. Version 0 says that the key was never written.
type entry struct {
	Key     string
	Version int
	Value   string
}

// compare orders the entries of a key. The value decides between two writes that have chosen the same version.
func compare(a, b entry) int {
	return cmp.Or(cmp.Compare(a.Version, b.Version), cmp.Compare(a.Value, b.Value))
}

// Replica is one member of the store. It is safe for concurrent use.
type Replica struct {
	others []string
	client *http.Client
	server *http.Server

	mu      sync.Mutex // guards the two below
	disk    Disk
	entries map[string]entry
}

// Open replays the log of a replica, and serves the other replicas until Close.
func Open(g *meshnet.Gateway, disk Disk, others []string) (*Replica, error) {
	r := &Replica{others: others, client: g.HTTPClient(), disk: disk, entries: make(map[string]entry)}
	r.client.Timeout = callTimeout
	if err := r.replay(); err != nil {
		return nil, err
	}
	listener, err := g.Listen("tcp", ":80")
	if err != nil {
		return nil, err
	}
	r.server = &http.Server{Handler: http.HandlerFunc(r.serve), ReadHeaderTimeout: callTimeout}
	go func() { _ = r.server.Serve(listener) }() // ends in Close
	return r, nil
}

// Close stops serving.
func (r *Replica) Close() error { return r.server.Close() }

func (r *Replica) replay() error {
	log, err := r.disk.ReadFile(logFile)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for line := range bytes.Lines(log) {
		var e entry
		if err := json.Unmarshal(line, &e); err != nil {
			return fmt.Errorf("read the log: %w", err)
		}
		r.entries[e.Key] = e
	}
	return nil
}

// Get returns the value of a key, or "" if the key was never written.
func (r *Replica) Get(ctx context.Context, key string) (string, error) {
	newest, err := r.atMajority(ctx, entry{Key: key})
	if err != nil {
		return "", err
	}
	// The newest entry may be at a single replica, where a later Get would miss it.
	if _, err := r.atMajority(ctx, newest); err != nil {
		return "", err
	}
	return newest.Value, nil
}

// Put writes the value of a key. After an error, the write may still take effect.
func (r *Replica) Put(ctx context.Context, key, value string) error {
	newest, err := r.atMajority(ctx, entry{Key: key})
	if err != nil {
		return err
	}
	_, err = r.atMajority(ctx, entry{Key: key, Version: newest.Version + 1, Value: value})
	return err
}

// atMajority offers an entry to all replicas, and returns the newest entry of the first majority that answers.
func (r *Replica) atMajority(ctx context.Context, offer entry) (entry, error) {
	type answer struct {
		entry entry
		err   error
	}
	answers := make(chan answer, len(r.others))
	for _, other := range r.others {
		go func() { // ends after callTimeout at the latest
			e, err := r.call(ctx, other, offer)
			answers <- answer{e, err}
		}()
	}
	newest, err := r.merge(offer)
	if err != nil {
		return entry{}, err
	}
	majority := (len(r.others)+1)/2 + 1
	for agreed, pending := 1, len(r.others); agreed < majority; pending-- {
		if pending == 0 {
			return entry{}, fmt.Errorf("no majority answers: %w", err)
		}
		a := <-answers
		if a.err != nil {
			err = a.err
			continue
		}
		agreed++
		if compare(a.entry, newest) > 0 {
			newest = a.entry
		}
	}
	return newest, nil
}

// merge stores an entry if it is newer than that of this replica, and returns the newer of the two.
func (r *Replica) merge(offer entry) (entry, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if own := r.entries[offer.Key]; compare(offer, own) <= 0 {
		own.Key = offer.Key
		return own, nil
	}
	line, err := json.Marshal(offer)
	if err != nil {
		return entry{}, err
	}
	if err := r.disk.Append(logFile, append(line, '\n')); err != nil {
		return entry{}, err
	}
	if err := r.disk.Sync(); err != nil {
		return entry{}, err
	}
	r.entries[offer.Key] = offer
	return offer, nil
}

// serve is merge for another replica.
func (r *Replica) serve(w http.ResponseWriter, request *http.Request) {
	var offer entry
	if err := json.NewDecoder(request.Body).Decode(&offer); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	newest, err := r.merge(offer)
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	_ = json.NewEncoder(w).Encode(newest) // the caller counts a lost answer as none
}

// call is merge at another replica.
func (r *Replica) call(ctx context.Context, replica string, offer entry) (newest entry, _ error) {
	body, err := json.Marshal(offer)
	if err != nil {
		return entry{}, err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+replica+"/", bytes.NewReader(body))
	if err != nil {
		return entry{}, err
	}
	response, err := r.client.Do(request)
	if err != nil {
		return entry{}, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return entry{}, fmt.Errorf("replica %s: %s", replica, response.Status)
	}
	if body, err = io.ReadAll(response.Body); err != nil {
		return entry{}, err
	}
	err = json.Unmarshal(body, &newest)
	return newest, err
}
