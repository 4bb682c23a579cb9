version: "2"
linters:
  exclusions:
    # sqlc has generated this. The linter cannot see that if its cache has the result of a checkout that is gone.
    paths:
      - sqlc/shop/
