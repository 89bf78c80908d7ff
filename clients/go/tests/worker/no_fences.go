//go:build !fences

package main

import (
	"context"
	"errors"
)

// This worker is also built with the libraries up to 1.5.0, which lack these features.
var errNoFences = errors.New("this worker was built without the tag fences")

func (*worker) fence(context.Context, held, arguments) (caller, error) { return nil, errNoFences }

func (*worker) detach(context.Context) (string, error) { return "", errNoFences }

func (*worker) resume(context.Context, string) (int64, error) { return 0, errNoFences }
