# Every member of this Folkmoot cluster needs the same copy of this file. Whoever can read it controls the cluster.
# Keep one more copy in a safe place, because the backups can't be restored without it.
format: 1

# Change these with `folkmoot cluster add` and `folkmoot cluster remove`.
members:
  m1: "10.0.0.1"
  m2: "m2.example.com:4000"

observers:
  o1: "[fd00::1]:2379:3000"

backup-to: "s3://backups/folkmoot"

# Any other setting of `folkmoot serve`, such as `quota-backend-bytes: 8GiB`. Flags and variables override these.
settings:
  quota-backend-bytes: 8GiB

# Change these only with `folkmoot cluster rotate`.
secrets:
  id: "fd7b8fd9aa581b51"
  root-password: "0mo7VfZCBFjgn7O1oHbHVXFRjUqbUHmQ20CZzaX74Zq"
  backup-keys: ["hwMAQkvVYTGp3kKv60dHWFphGb1gQPN7y6W9AgSdyeg", "Z7m3QBzDO9SGsRExPQE5AFHOEWzKhUDr49pU7XuOY4u"]
  ca-certificate: |
    -----BEGIN CERTIFICATE-----
    MIIBhDCCASqgAwIBAgIUQ4ll2z9JnQcRIkeU71OuMlij6ocwCgYIKoZIzj0EAwIw
    HzEdMBsGA1UEAwwURm9sa21vb3QgQ0EgZGQyOWNlMDMwIBcNMjcwMTA5MDAxOTU3
    WhgPMjEyNjEyMTcwMDE5NTdaMB8xHTAbBgNVBAMMFEZvbGttb290IENBIGRkMjlj
    ZTAzMFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEc7DD1GqdwlabN9kq4gSwn7JC
    8g+aelYfXYXBxGfqY8EqvM25QceUP59VPsAJLWi1a25eOTPzsi2efKN1A84p3aNC
    MEAwDgYDVR0PAQH/BAQDAgEGMB0GA1UdDgQWBBTNGnz2ofWpk3rKMTPlW75lTmxu
    ZjAPBgNVHRMBAf8EBTADAQH/MAoGCCqGSM49BAMCA0gAMEUCIQDJhUFJwjocvqhI
    fcDknhFKm+xQZAR/FfYoABLKiSx2jQIgP8wuzuPPvLr0NV7UBZnyvGAXf/pf/+S8
    NNzuDqwuQNs=
    -----END CERTIFICATE-----
  ca-key: |
    -----BEGIN PRIVATE KEY-----
    MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0wawIBAQQgfLfgNC+NmbKTKlnd
    MDs0HACIiZKJzgOU/LAf6Ol849KhRANCAARzsMPUap3CVps32SriBLCfskLyD5p6
    Vh9dhcHEZ+pjwSq8zblBx5Q/n1U+wAktaLVrbl45M/OyLZ58o3UDzind
    -----END PRIVATE KEY-----
  previous-ca-certificate: |
    -----BEGIN CERTIFICATE-----
    MIIBhTCCASqgAwIBAgIUXs213+8NO/cvLqxBjPfmOjtkWNgwCgYIKoZIzj0EAwIw
    HzEdMBsGA1UEAwwURm9sa21vb3QgQ0EgZGE5MWY0OGMwIBcNMjcwMTA5MDAxOTU3
    WhgPMjEyNjEyMTcwMDE5NTdaMB8xHTAbBgNVBAMMFEZvbGttb290IENBIGRhOTFm
    NDhjMFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEx/2UFovsQ70w9b4J2kQDn50Q
    RAwc3YJmPBcA80a2ITej/EZTF8y+qbUOkv4lrrqDGOFJS8u9Xn0bmZ14jPSR2qNC
    MEAwDgYDVR0PAQH/BAQDAgEGMB0GA1UdDgQWBBT7TKYsn1Zc1WRZrauHo/2klDMx
    tDAPBgNVHRMBAf8EBTADAQH/MAoGCCqGSM49BAMCA0kAMEYCIQCkaInFnRWkhxHG
    AqjtaGrdgN+kblbX3u4bwLt5FdPa/AIhAKzkfaqC1J4h/fPJaykRXeHn24gNqqiL
    7/5OCzkvEpvs
    -----END CERTIFICATE-----
  cross-certificate: |
    -----BEGIN CERTIFICATE-----
    MIIBpTCCAUugAwIBAgIUQ4ll2z9JnQcRIkeU71OuMlij6ocwCgYIKoZIzj0EAwIw
    HzEdMBsGA1UEAwwURm9sa21vb3QgQ0EgZGE5MWY0OGMwIBcNMjcwMTA5MDAxOTU3
    WhgPMjEyNjEyMTcwMDE5NTdaMB8xHTAbBgNVBAMMFEZvbGttb290IENBIGRkMjlj
    ZTAzMFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEc7DD1GqdwlabN9kq4gSwn7JC
    8g+aelYfXYXBxGfqY8EqvM25QceUP59VPsAJLWi1a25eOTPzsi2efKN1A84p3aNj
    MGEwHwYDVR0jBBgwFoAU+0ymLJ9WXNVkWa2rh6P9pJQzMbQwDgYDVR0PAQH/BAQD
    AgEGMB0GA1UdDgQWBBTNGnz2ofWpk3rKMTPlW75lTmxuZjAPBgNVHRMBAf8EBTAD
    AQH/MAoGCCqGSM49BAMCA0gAMEUCIEEXJ7c1D+VFRmVXY8iYycWZUMZc9K1Um99H
    eZitmzJcAiEA7HdFA0TZd4LhfMFnFpxiGx8dwiU55ayfRX8lQC8DdTI=
    -----END CERTIFICATE-----
  checksum: "e6c48b175ee20be0"
