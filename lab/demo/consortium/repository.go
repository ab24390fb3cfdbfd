package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/planetmesh/planetmesh/lab/demo/harness"
)

// fileName is the file of an organisation in the working copy of an administrator.
const fileName = "git/organisation.yaml"

// git runs git commands in the working copy of the administrator at a host.
func (c *consortium) git(host string, commands ...string) action {
	git := "git -C git -c user.name=administrator -c user.email=administrator@" + host + ".example "
	return c.shell(host, git+strings.Join(commands, " && "+git))
}

func (c *consortium) repository(o *organisation) string { return filepath.Join(c.repositories, o.name) }

// createRepository commits the first export of an organisation. The file keeps that base until takeNewBase.
func (c *consortium) createRepository(o *organisation) action {
	return func(ctx context.Context) error {
		exported, err := c.meshd(ctx, o.admin, "export")
		if err != nil {
			return err
		}
		o.base, _, _ = strings.Cut(exported, "\n")
		create := fmt.Sprintf("git init -q --bare -b main '%s' && git init -q -b main git", c.repository(o))
		return harness.Steps(ctx, c.shell(o.admin, create), c.git(o.admin, "remote add origin '"+c.repository(o)+"'"),
			c.writeFile(o.admin, exported), c.push(o.admin))
	}
}

func (c *consortium) writeFile(host, text string) action {
	return func(context.Context) error { return c.World().Host(host).WriteFile(fileName, []byte(text), 0o644) }
}

func (c *consortium) push(host string) action {
	return c.git(host, "add -A", "commit -q --allow-empty -m 'Change the organisation'", "push -q -u origin main")
}

// commit makes the model of an organisation the latest version in its repository.
func (c *consortium) commit(ctx context.Context, o *organisation) error {
	return harness.Steps(ctx, c.writeFile(o.admin, o.text()), c.push(o.admin))
}

// beginWork lets the administrator at a host begin with git pull.
func (c *consortium) beginWork(ctx context.Context, o *organisation, host string) error {
	o.admin = host
	clone := fmt.Sprintf("test -d git || git clone -q '%s' git", c.repository(o))
	return harness.Steps(ctx, c.shell(host, clone), c.git(host, "pull -q --ff-only"), c.says(host, "plan "+fileName, "no changes"))
}

var baseLine = regexp.MustCompile(`# meshd base: [0-9]+-[0-9a-f]+`)

// takeNewBase expects the refusal of a file that changes a line of a colleague, and copies the printed base, as the guide says.
func (c *consortium) takeNewBase(o *organisation) action {
	return func(ctx context.Context) error {
		err := c.apply(o, "--yes")(ctx)
		if o.base = baseLine.FindString(fmt.Sprint(err)); o.base == "" {
			return errors.Join(errors.New("want a refusal with a new base"), err)
		}
		return nil
	}
}
