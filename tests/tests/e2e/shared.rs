//! The small tests that leave their cluster whole, by the lab that they share. Each is in the file of its subject.

use skep_tests::sharing::share_lab;

macro_rules! cases {
    ($($file:ident::$name:ident,)+) => {
        &[$((concat!(stringify!($file), "::", stringify!($name)), crate::$file::$name)),+]
    };
}

#[test]
#[ignore = "needs root"]
fn containers() {
    share_lab(
        1,
        0,
        cases![
            volumes::volumes_have_dockers_options,
            sharing::containers_share_namespaces_and_volumes_and_have_names_of_their_own,
            same_requests::the_same_flags_make_the_same_services_and_containers,
            compose::compose_brings_files_whose_content_is_in_the_project,
            docker_py::docker_py_behaves_as_with_docker,
            later_docker::docker_29_runs_containers_and_updates_services,
        ],
    );
}

#[test]
#[ignore = "needs root"]
fn stacks() {
    share_lab(
        1,
        0,
        cases![
            sidecars::a_job_is_done_when_its_main_containers_are,
            life_cycle::a_single_replica_listens_on_its_own_name,
            apply_cluster::a_service_that_the_cluster_would_refuse_stops_the_whole_apply,
            apply_cluster::an_apply_that_another_one_replaces_while_it_waits_fails,
        ],
    );
}

#[test]
#[ignore = "needs root"]
fn services() {
    share_lab(
        1,
        1,
        cases![
            resources::usage_is_measured_for_containers_of_any_node,
            services::a_compose_file_makes_a_stack_by_the_docker_cli_and_by_skep,
            services::invalid_requests_are_refused_with_an_explanation,
            dashboard::a_terminal_reaches_containers_of_the_manager_and_of_a_worker,
            jobs::jobs_complete_run_again_and_report_progress,
        ],
    );
}

#[test]
#[ignore = "needs root"]
fn routes() {
    share_lab(
        1,
        1,
        cases![
            autoscale::an_idle_service_sleeps_and_its_first_request_is_answered,
            autoscale::a_bad_canary_rolls_back_and_a_good_one_is_promoted,
            routes::a_site_is_closed_when_its_authentication_service_is_gone,
        ],
    );
}
